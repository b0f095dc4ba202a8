"""Turns acks and failures into log entries."""

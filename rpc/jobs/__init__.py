"""Runs a broker's background work."""

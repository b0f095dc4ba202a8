"""Prints tables and text for people, and JSON for programs."""

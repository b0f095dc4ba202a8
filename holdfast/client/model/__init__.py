"""Defines the values that users pass and receive, and converts them for the wire. No I/O."""

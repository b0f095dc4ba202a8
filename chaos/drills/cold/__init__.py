"""Holds the parts of the drill ``cold-data``."""

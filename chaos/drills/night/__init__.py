"""Holds the parts of the drill ``bad-night``."""

"""Manages routes, and copies their records."""

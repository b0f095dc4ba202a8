"""Connects a broker to the place that holds the archive."""

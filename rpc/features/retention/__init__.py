"""Removes the records, producers and keys that have expired."""

"""Reads records, positions and the stored rows of groups."""

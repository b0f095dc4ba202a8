"""Reads records as a member of a group, or as a replay."""

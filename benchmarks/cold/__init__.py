"""Measures reads and commits of data that is not in memory."""

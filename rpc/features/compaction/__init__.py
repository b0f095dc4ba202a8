"""Compacts topics, and frees the log entries that are partly unused."""

"""Loads a group, and stores its changes in the log."""

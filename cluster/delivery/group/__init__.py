"""Runs consumer groups on the leader."""

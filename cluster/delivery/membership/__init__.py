"""Tracks the members of a group, and assigns partitions to them."""

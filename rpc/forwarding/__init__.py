"""Forwards calls from a follower to the leader."""

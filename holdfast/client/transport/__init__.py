"""Finds the leader, keeps channels to the brokers, and retries calls."""

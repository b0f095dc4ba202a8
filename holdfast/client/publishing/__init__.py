"""Batches, sends and retries published records and transactions."""

"""Serves the Groups service: definitions, lag, retries and dead letters."""

"""Serves publishes and transactions."""

"""Checks users' database connections for the inbox and the outbox. This package is not public."""

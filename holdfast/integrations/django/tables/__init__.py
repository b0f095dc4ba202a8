"""Gives a Django project the tables of the outbox and the inbox."""

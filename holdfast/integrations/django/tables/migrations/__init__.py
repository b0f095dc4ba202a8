"""Holds the migrations of the outbox and the inbox."""

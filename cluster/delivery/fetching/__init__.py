"""Chooses the records that a member is sent next."""

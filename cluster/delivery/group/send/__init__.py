"""Sends records to the members of a group."""

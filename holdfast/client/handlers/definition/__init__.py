"""Defines handlers, their options and arguments, and which handler takes a record."""

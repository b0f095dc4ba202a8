"""Applies the log's operations to the store, by rules that give every broker the same result."""

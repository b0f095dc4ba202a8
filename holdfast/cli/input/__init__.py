"""Reads the records to publish from arguments, files and pipes."""

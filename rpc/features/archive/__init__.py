"""Runs the archive in a broker: its service, its jobs, its engine, and the access to its store."""

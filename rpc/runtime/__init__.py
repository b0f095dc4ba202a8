"""Runs services and jobs: their base classes, their ``Node``, and their ways into the log."""

"""Parses and translates uploaded documents in a pipeline of jobs: `python -m documents`."""

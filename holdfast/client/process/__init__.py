"""Handles forks, replaced threads and the exit of the process that a client lives in."""

"""Runs handlers: functions that are called with the records of a group. The modules here are private."""

"""Builds, lists and redrives dead letters: records that failed for good."""

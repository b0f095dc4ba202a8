"""Runs S3 servers on loopback, for the drills and tests that need an object store."""

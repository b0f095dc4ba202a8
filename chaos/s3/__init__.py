"""Runs S3 servers on loopback, for the drill and the benchmark of the archive."""

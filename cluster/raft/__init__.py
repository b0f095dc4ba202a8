"""Replicates the log with Raft: elections, appends, snapshots and changes of membership."""

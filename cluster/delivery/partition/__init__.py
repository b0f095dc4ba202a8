"""Tracks a group's progress in one partition: leases, order, retries."""

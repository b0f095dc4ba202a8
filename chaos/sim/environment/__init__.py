"""Simulates what brokers run on: time, event loops, networks, disks and an object store."""

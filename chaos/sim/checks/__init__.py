"""Checks the promises that need a view of all brokers and their disks."""

"""Searches for faults with a simulator, drills on real brokers, and a checker of histories."""

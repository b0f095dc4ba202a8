"""Admits members, and recovers the leases of those that leave."""

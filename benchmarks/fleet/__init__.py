"""The benchmark of a fleet. Its workload is in ``chaos/fleet``."""

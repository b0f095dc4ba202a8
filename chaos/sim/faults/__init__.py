"""Carries out the faults and the changes of a plan."""

"""Simulates the programs and the operators that use a cluster."""

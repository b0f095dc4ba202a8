"""Decides which record begins when, and what its outcome is."""

"""Runs every feature for a long time, to find what grows, stops or gets lost."""

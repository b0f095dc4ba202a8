"""Builds the manual as a static site."""

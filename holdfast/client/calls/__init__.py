"""Implements the client's public calls, one module for each subject."""

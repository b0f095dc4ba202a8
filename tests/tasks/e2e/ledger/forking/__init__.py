"""Holds a handler that only the tests of forks run."""

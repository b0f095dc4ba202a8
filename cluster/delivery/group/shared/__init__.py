"""Holds the state that all parts of a group use, and the messages to its members."""

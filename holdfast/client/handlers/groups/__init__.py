"""Defines and changes the groups of handlers, and logs what happens to those groups."""

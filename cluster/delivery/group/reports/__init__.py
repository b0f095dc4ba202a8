"""Describes a group to operators."""

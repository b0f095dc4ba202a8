"""Tells a pattern of topics from the name of one topic."""

from __future__ import annotations


def is_pattern(name: str) -> bool:
    """Tell whether a name has a wildcard: ``*`` for any characters, or ``?`` for one."""
    return "*" in name or "?" in name

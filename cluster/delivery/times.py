"""Combines the times at which the parts of a group next have work."""

from __future__ import annotations


def earliest(*times: float | None) -> float | None:
    """Return the earliest of the times that are not None, if there is one."""
    # This runs after each event of a group, and a plain loop takes a third of the time of `min`.
    found = None
    for at in times:
        if at is not None and (found is None or at < found):
            found = at
    return found

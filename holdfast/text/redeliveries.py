"""Puts the causes of redeliveries into words, for the command and the console."""

from __future__ import annotations

#: One failure in an ordered partition returns a whole prefetch, and the cause ``failure`` counts all of it.
NOT_ALL_FAILED = "Prefetched records that only waited behind a retry have not failed, and lose no attempt."


def cause_in_words(cause: str) -> str:
    """Return the name under which people see a cause."""
    return "a retry, or a wait behind one" if cause == "failure" else cause

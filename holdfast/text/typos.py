"""Recognises a mistyped name."""

from __future__ import annotations


def is_typo_of(typed: str, name: str) -> bool:
    """Tell whether two names differ by letter case, and by at most one character or one swap of neighbours.

    Brokers compare a name with all topics on their event loop, so this takes linear time, unlike ``difflib``.
    """
    if abs(len(typed) - len(name)) > 1:
        return False
    a, b = typed.lower(), name.lower()
    half = len(a) // 2
    # One typo leaves the first or the second half intact, which rules out most names without a loop.
    if not b.startswith(a[:half]) and not b.endswith(a[half + 1 :]):
        return False
    at = next((at for at in range(len(a)) if a[at] != b[at : at + 1]), len(a))
    a, b = a[at:], b[at:]
    return a[1:] in (b, b[1:]) or a == b[1:] or a[1:2] + a[:1] + a[2:] == b

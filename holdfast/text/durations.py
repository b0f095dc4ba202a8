"""Parses and writes durations as people do, for the client and the command line."""

from __future__ import annotations

import re

_UNITS_US = {"ms": 1_000, "s": 1_000_000, "m": 60_000_000, "h": 3_600_000_000, "d": 86_400_000_000}
_DURATION = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h|d)")


def parse_duration_us(text: str) -> int:
    """Return the microseconds of ``90s``, ``15m``, ``1.5h``, ``7d`` or ``250ms``.

    Raises:
        ValueError: not of that form.
    """
    found = _DURATION.fullmatch(text.strip())
    if not found:
        raise ValueError(f"{text!r} is not a duration: write it like 90s, 15m, 12h or 7d")
    return int(float(found[1]) * _UNITS_US[found[2]])


def relative_us(text: str, *, future: bool = False) -> int | None:
    """Return how many microseconds after now ``-15m``, ``+15m`` or ``now`` is; None for any other text.

    Args:
        future: whether a duration without a sign lies ahead. Otherwise it lies back.
    """
    text = text.strip()
    if text.lower() == "now":
        return 0
    sign = text[:1] if text[:1] in ("+", "-") else ""
    try:
        distance = parse_duration_us(text.removeprefix(sign))
    except (ValueError, OverflowError):
        return None
    return distance if sign == "+" or (future and not sign) else -distance


def human_duration(milliseconds: int) -> str:
    """Write ``604800000`` as ``7d``: in the largest unit that leaves no fraction."""
    for unit, size in (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)):
        if milliseconds % size == 0:
            return f"{milliseconds // size}{unit}"
    return f"{milliseconds}ms"

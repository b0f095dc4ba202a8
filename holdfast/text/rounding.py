"""Writes numbers and durations in a few characters."""

from __future__ import annotations

from holdfast.text.durations import human_duration

#: Each row has the smallest duration that uses a unit, the unit's length in seconds, and its name.
_UNITS = ((172_800, 86_400, "days"), (7_200, 3_600, "h"), (120, 60, "min"), (1, 1, "s"))
_FINE_UNITS = ((120, 60, "min"), (10, 1, "s"))


def number(value: float) -> str:
    """Write a count or a rate in a few characters, such as 0.25, 1,234 or 12.3 M."""
    if value >= 1e6:
        return f"{value / 1e9:,.1f} G" if value >= 1e9 else f"{value / 1e6:.1f} M"
    return f"{value:,.0f}" if value >= 10 or value == int(value) else f"{value:.2g}"


def duration(seconds: float, *, fine: bool = False) -> str:
    """Write a duration in one unit, rounded.

    Args:
        fine: use no unit above minutes, and keep the milliseconds below ten seconds.
    """
    for limit, size, unit in _FINE_UNITS if fine else _UNITS:
        if seconds >= limit:
            return f"{seconds / size:,.0f} {unit}"
    if fine:
        return human_duration(max(1, round(seconds * 1000)))
    return f"{number(seconds * 1000)} ms" if seconds > 0 else "0 s"

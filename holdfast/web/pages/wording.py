"""Writes numbers, times and addresses for the templates."""

from __future__ import annotations

from datetime import UTC, datetime
from urllib.parse import quote, urlencode


def number(value: float) -> str:
    """Write a count or a rate in a few characters, such as 0.25, 1,234 or 12.3 M."""
    if value >= 1e6:
        return f"{value / 1e9:,.1f} G" if value >= 1e9 else f"{value / 1e6:.1f} M"
    return f"{value:,.0f}" if value >= 10 or value == int(value) else f"{value:.2g}"


def duration(seconds: float) -> str:
    """Write a duration in one unit, rounded."""
    for limit, size, unit in ((172_800, 86_400, "days"), (7_200, 3_600, "h"), (120, 60, "min"), (1, 1, "s")):
        if seconds >= limit:
            return f"{seconds / size:,.0f} {unit}"
    return f"{number(seconds * 1000)} ms" if seconds > 0 else "0 s"


def relative(moment: datetime) -> str:
    """Write how far a time is from now, such as "5 min ago" or "in 3 days"."""
    seconds = (moment - datetime.now(UTC)).total_seconds()
    if abs(seconds) < 1:
        return "just now"
    return f"in {duration(seconds)}" if seconds > 0 else f"{duration(-seconds)} ago"


def due(moment: datetime) -> str:
    """Write when something is due; a time in the past means that it is due now."""
    return relative(moment) if (moment - datetime.now(UTC)).total_seconds() >= 1 else "now"


def timestamp(moment: datetime) -> str:
    """Write a time in UTC, to the second."""
    return moment.astimezone(UTC).replace(tzinfo=None).isoformat(" ", "seconds")


def link(*path: object, **query: object) -> str:
    """Return an address of the console. Parameters that are None or empty are left out."""
    given = {name.rstrip("_"): value for name, value in query.items() if value is not None and value != ""}
    address = "/" + "/".join(quote(str(part), safe="") for part in path)
    return f"{address}?{urlencode(given)}" if given else address

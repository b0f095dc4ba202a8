"""Finds the moments that a cron expression names in a time zone, as seconds since the Unix epoch.

The library ``cronsim`` only gets local times without a zone, and this module converts them. With a zone, the
library loops for ever or misses times where clocks change at midnight, at 02:45 or by half an hour.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

from cronsim import CronSim

#: The search ends after fifty years without a match, as the library's own search does.
_SEARCH_S = 50 * 366 * 86_400


def times_after(expression: str, zone: ZoneInfo, after: int) -> Iterator[int]:
    """Yield the moments after a time, in order and each once.

    Raises:
        CronSimError: the expression is not valid.
    """
    for moment in _candidates(expression, zone, after):
        if moment > after:
            yield moment
            after = moment


def rewind(expression: str, zone: ZoneInfo, now: int, count: int, earliest: int) -> int:
    """Return a time shortly before the last ``count`` moments up to ``now``, but not before ``earliest``.

    Raises:
        CronSimError: the expression is not valid.
    """
    for local in CronSim(expression, _local(now, zone), reverse=True):
        if moments := _moments(local, zone):
            if not count or moments[0] <= earliest:
                return max(moments[0], earliest)
            count -= 1
        elif local <= _local(earliest, zone):
            break
    return earliest


def _candidates(expression: str, zone: ZoneInfo, after: int) -> Iterator[int]:
    """Yield the moments in order, from shortly before a time. The end of a gap can come more than once."""
    # As in Debian's cron, a fixed time of day fires once, even if daylight saving time skips or repeats it.
    fixed = not any(field.startswith("*") for field in expression.split()[:2])
    start = _local(after, zone)
    # If the clock is about to go back, earlier local times will occur again, so the search starts earlier.
    start -= timedelta(seconds=_moments(start, zone)[-1] - after)
    repeats: deque[int] = deque()
    for local in CronSim(expression, start):
        moments = [_first_moment_from(local, zone)] if fixed else _moments(local, zone)
        if moments:
            after = moments[0]
            while repeats and repeats[0] < after:
                yield repeats.popleft()
            yield after
            repeats.extend(moments[1:])
        elif local > _local(after + _SEARCH_S, zone):
            # The expression names only times that the clock skips every year.
            break
    yield from repeats


def _moments(local: datetime, zone: ZoneInfo) -> list[int]:
    """Return the moments at which the zone's clocks show a time: none, one or two."""
    first = int(local.replace(tzinfo=zone, fold=0).timestamp())
    second = int(local.replace(tzinfo=zone, fold=1).timestamp())
    # For a time that the clock skips, the two folds are in reverse order (PEP 495), and no moment exists.
    return sorted({first, second}) if first <= second else []


def _first_moment_from(local: datetime, zone: ZoneInfo) -> int:
    while not (moments := _moments(local, zone)):
        local += timedelta(minutes=1)
    return moments[0]


def _local(moment: int, zone: ZoneInfo) -> datetime:
    return datetime.fromtimestamp(moment, zone).replace(tzinfo=None)

"""Works out the ticks of a schedule. Times are microseconds since the Unix epoch."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from importlib.resources import files
from itertools import count, islice
from typing import NamedTuple
from zoneinfo import ZoneInfo

from cronsim import CronSimError

from holdfast.cluster.timers import cron
from holdfast.errors import InvalidArgumentError
from holdfast.v1 import timers_pb2

SECOND_US = 1_000_000
#: The longest delay and the longest interval: ten years, with their leap days.
MAX_DELAY_US = 3_653 * 86_400 * SECOND_US
#: With ``missed="all"``, at most this many missed ticks are fired late.
MAX_MISSED = 1_000
#: With ``missed="skip"``, a tick that is this late does not fire.
SKIP_AFTER_US = 60 * SECOND_US
#: A change to a time zone's rules is expected to move a tick by at most this much.
_MAX_SHIFT_US = 3 * 3_600 * SECOND_US
_CRON_FIELDS = 5
_MAX_CRON_LENGTH = 512
#: The short forms of crontab(5), which the library does not know.
_ALIASES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


class DueTicks(NamedTuple):
    """Holds the ticks to fire now, oldest first, and the tick that follows them.

    Attributes:
        skipped: the rule for missed ticks has left some out.
    """

    ticks: list[int]
    next_us: int
    skipped: bool


def normalise(schedule: timers_pb2.Schedule) -> None:
    """Check the timing of a schedule, and rewrite it so that different spellings compare as equal.

    Raises:
        InvalidArgumentError: a field is missing, unknown or out of range.
    """
    typed = schedule.cron
    schedule.cron = _ALIASES.get(typed.strip().lower()) or " ".join(typed.upper().split())
    schedule.timezone = _zone(schedule.timezone or "UTC").key
    schedule.missed = schedule.missed or timers_pb2.MISSED_TICKS_ONCE
    if schedule.missed not in timers_pb2.MissedTicks.values():
        raise _invalid("missed", "missed must be once, all or skip")
    if bool(schedule.cron) == bool(schedule.every_us):
        raise _invalid("cron", "a schedule needs either cron or every")
    if not schedule.cron and not SECOND_US <= schedule.every_us <= MAX_DELAY_US:
        raise _invalid("every", "every must be at least one second and at most ten years")
    if not schedule.cron and schedule.timezone != "UTC":
        raise _invalid("timezone", "a time zone has no effect on every; use cron to follow local time")
    if len(schedule.cron) > _MAX_CRON_LENGTH or len(schedule.cron.split()) not in (0, _CRON_FIELDS):
        raise _invalid(
            "cron",
            f"cron {typed[:64]!r} needs five fields (minute, hour, day of the month, month, day of "
            f"the week) in at most {_MAX_CRON_LENGTH} characters, such as '30 2 * * *'",
        )


def next_tick(schedule: timers_pb2.Schedule, after_us: int) -> int:
    """Return the first tick after a time. An interval counts from that time.

    Raises:
        InvalidArgumentError: the cron expression or the time zone is not valid, or there is no such tick.
    """
    return next(_ticks_after(schedule, after_us))


def ticks_from(schedule: timers_pb2.Schedule, next_us: int, most: int) -> list[int]:
    """Return the tick ``next_us`` and those after it. The list is shorter if no more ticks follow."""
    ticks = [next_us]
    with suppress(InvalidArgumentError):
        ticks.extend(islice(_ticks_after(schedule, next_us), most - 1))
    return ticks


def due_ticks(schedule: timers_pb2.Schedule, next_us: int, now_us: int) -> DueTicks:
    """Apply the rule for missed ticks to a schedule whose tick ``next_us`` is due.

    The work depends on the number of ticks that fire, and not on how many were missed.

    Raises:
        InvalidArgumentError: as ``next_tick``.
    """
    kept = MAX_MISSED if schedule.missed == timers_pb2.MISSED_TICKS_ALL else 1
    ticks, following = deque([next_us], kept), next_tick(schedule, next_us)
    if _has_moved(schedule, next_us, following):
        return (
            due_ticks(schedule, following, now_us) if following <= now_us else DueTicks([], following, False)
        )
    if following <= now_us:
        for following in _ticks_after(schedule, _before_newest(schedule, kept, next_us, now_us)):
            if following > now_us:
                break
            ticks.append(following)
    if schedule.missed == timers_pb2.MISSED_TICKS_SKIP and now_us - ticks[0] >= SKIP_AFTER_US:
        ticks.clear()
    return DueTicks(list(ticks), following, skipped=not ticks or ticks[0] != next_us)


def _has_moved(schedule: timers_pb2.Schedule, stored_us: int, following_us: int) -> bool:
    """Tell whether a stored tick and the following tick are the same one, under old and new zone rules.

    A stored tick stands for the nearest tick under the present rules, which is usually that tick itself.
    """
    shift_us = following_us - stored_us
    if not schedule.cron or schedule.timezone == "UTC" or shift_us > _MAX_SHIFT_US:
        return False
    return next_tick(schedule, stored_us - shift_us - SECOND_US) == following_us


def _before_newest(schedule: timers_pb2.Schedule, wanted: int, next_us: int, now_us: int) -> int:
    """Return a tick that the newest ``wanted`` ticks follow closely, or ``next_us`` if there are fewer."""
    if not schedule.cron:
        return next_us + max(0, (now_us - next_us) // schedule.every_us - wanted) * schedule.every_us
    zone = _zone(schedule.timezone)
    return cron.rewind(schedule.cron, zone, now_us // SECOND_US, wanted, next_us // SECOND_US) * SECOND_US


def _ticks_after(schedule: timers_pb2.Schedule, after_us: int) -> Iterator[int]:
    if not schedule.cron:
        yield from count(after_us + schedule.every_us, schedule.every_us)
    try:
        for moment in cron.times_after(schedule.cron, _zone(schedule.timezone), after_us // SECOND_US):
            yield moment * SECOND_US
    except CronSimError as error:
        text = f"cron {schedule.cron!r} is not valid, or never fires: {error}"
        hint = "; a range cannot end with SUN, so write SAT,SUN or 6-7" if "-SUN" in schedule.cron else ""
        raise _invalid("cron", text + hint) from error
    raise _invalid("cron", f"cron {schedule.cron!r} never fires")


def _zone(name: str) -> ZoneInfo:
    known = _zone_names().get(name.lower())
    if known is None:
        raise _invalid("timezone", f"unknown time zone {name[:64]!r}; use an IANA name such as Europe/Berlin")
    return _load_zone(known)


@cache
def _load_zone(name: str) -> ZoneInfo:
    """Read a zone from the package. ``ZoneInfo(name)`` prefers the machine's files, which may be old."""
    with files("tzdata").joinpath(f"zoneinfo/{name}").open("rb") as rules:
        return ZoneInfo.from_file(rules, key=name)


@cache
def _zone_names() -> dict[str, str]:
    """Map lower-case names to IANA names. The package has the same list on every operating system."""
    return {name.lower(): name for name in files("tzdata").joinpath("zones").read_text().split()}


def _invalid(field: str, message: str) -> InvalidArgumentError:
    return InvalidArgumentError(message, metadata={"field": field})

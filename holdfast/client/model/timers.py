"""Holds delayed records and schedules as programs see them, and converts them from and to the wire."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Literal, TypeAlias, cast

from holdfast.client.model.encoding import Value, to_value
from holdfast.client.model.inputs import HeadersInput, Key, to_headers, to_key
from holdfast.client.model.times import from_us
from holdfast.errors import InvalidArgumentError
from holdfast.records import Headers
from holdfast.v1 import records_pb2, timers_pb2

Missed: TypeAlias = Literal["once", "all", "skip"]

MISSED = {
    "once": timers_pb2.MISSED_TICKS_ONCE,
    "all": timers_pb2.MISSED_TICKS_ALL,
    "skip": timers_pb2.MISSED_TICKS_SKIP,
}
_MISSED_WORDS = {number: word for word, number in MISSED.items()}


@dataclass(frozen=True, slots=True)
class Delayed:
    """Describes a record that waits for its due time. It has no partition and no offset yet.

    Attributes:
        cursor: pass this as ``after`` to ``delayed`` to list the following records.
    """

    topic: str
    name: str
    due_at: datetime
    key: bytes | None
    value: bytes
    headers: Headers
    cursor: str = field(default="", compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class ScheduleInfo:
    """Describes a schedule.

    Attributes:
        value: None if the caller may not consume the topic; then ``key`` and ``headers`` are empty, too.
        cron: None if the schedule has an interval.
        every: the interval in seconds; None if the schedule has a cron expression.
        defined_by: the identity that set this definition.
        next_at: the next tick. While the schedule is ``paused``, it lies in the year 9999.
        last_at: the last tick that fired; None if none has.
        next_ticks: the next five ticks, unless the schedule is paused. Only ``set_schedule`` fills it.
    """

    name: str
    topic: str
    key: bytes | None
    value: bytes | None
    headers: Headers
    cron: str | None
    every: float | None
    timezone: str
    missed: Missed
    defined_by: str
    next_at: datetime
    last_at: datetime | None
    paused: bool = False
    next_ticks: tuple[datetime, ...] = field(default=(), compare=False)


def to_record(
    value: Value, key: Key | None, headers: HeadersInput, extra: Headers | None = None
) -> records_pb2.Record:
    """Encode the record of a timer; ``extra`` holds headers that the caller's own override.

    Raises:
        InvalidArgumentError: an argument is of the wrong kind.
    """
    record = records_pb2.Record(key=b"" if key is None else to_key(key), value=to_value(value))
    for name, content in to_headers(headers, extra) or ():
        record.headers.add(name=name, value=content)
    return record


def to_text(text: object, field: str) -> str:
    """Return a name or an expression that the wire can carry.

    Raises:
        InvalidArgumentError: it is no text, or it is empty.
    """
    if not isinstance(text, str) or not to_key(text, field):
        raise InvalidArgumentError(f"{field} must be text that is not empty", metadata={"field": field})
    return text


def delayed_of(
    topic: str, name: str, due_us: int, record: records_pb2.Record, cursor: bytes = b""
) -> Delayed:
    """Convert a delayed record from the wire."""
    return Delayed(
        topic, name, from_us(due_us), record.key or None, record.value, _headers(record), cursor.hex()
    )


def schedule_of(info: timers_pb2.ScheduleInfo) -> ScheduleInfo:
    """Convert a schedule from the wire."""
    schedule, record = info.schedule, info.schedule.record
    return ScheduleInfo(
        name=schedule.name,
        topic=schedule.topic,
        key=record.key or None,
        value=record.value if schedule.HasField("record") else None,
        headers=_headers(record),
        cron=schedule.cron or None,
        every=timedelta(microseconds=schedule.every_us).total_seconds() or None,
        timezone=schedule.timezone,
        missed=cast(Missed, _MISSED_WORDS.get(schedule.missed, "once")),
        defined_by=info.defined_by,
        next_at=from_us(info.next_at_us),
        last_at=from_us(info.last_at_us) if info.last_at_us else None,
        paused=info.paused,
        next_ticks=tuple(map(from_us, info.next_ticks_us)),
    )


def _headers(record: records_pb2.Record) -> Headers:
    return tuple((header.name, header.value) for header in record.headers)

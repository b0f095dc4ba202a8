"""Marks: which records a consumer has handled, and the statements that keep them.

One statement decides: an insert that does nothing when the mark is there. In PostgreSQL a second handler of
the record waits on the key until the first one's transaction ends. So a member whose lease is long gone does
no harm, whatever brokers believe.

Marks are deleted by the group's offsets and by age. Offsets alone would not do. A dead letter is settled, but
its effect may have been committed by an attempt whose acknowledgement was lost: without the mark, to redrive
it would repeat the effect. And the mark of a redriven record lies below the offset from the start.

A named replay brings records whose marks may have been deleted. The inbox does not know which those are, so
it rejects a replayed record that has no mark and is older than marks are kept.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from holdfast.client.model.handler_errors import RejectRecord
from holdfast.client.model.times import Duration, seconds_of
from holdfast.client.model.types import Record
from holdfast.common.redrives import origin
from holdfast.database import tables
from holdfast.database.names import check_table
from holdfast.database.styles import for_psycopg
from holdfast.errors import InvalidArgumentError

#: The table, unless another name is given.
TABLE = "holdfast_inbox"
#: Seconds a mark below the group's offset is kept: a dead letter may be redriven that was handled after all.
KEEP = 86_400.0

_MAX_CONSUMER = 249
#: Guards the making of the table.
_LOCK = 0x686F6C64666173

# The time of append tells records of one offset apart: that of a topic made anew, and that of the one
# before, whose dead letters may yet be redriven.
_CREATE = """
CREATE TABLE IF NOT EXISTS {table} (
    consumer text NOT NULL,
    topic text NOT NULL,
    part integer NOT NULL,
    off bigint NOT NULL,
    append_us bigint NOT NULL,
    at {time} NOT NULL,
    PRIMARY KEY (consumer, topic, part, off, append_us)
)
"""

_BEGIN = """
INSERT INTO {table} (consumer, topic, part, off, append_us, at)
VALUES (:consumer, :topic, :part, :off, :append_us, {now})
ON CONFLICT (consumer, topic, part, off, append_us) DO NOTHING
"""

_PRUNE = """
DELETE FROM {table}
WHERE consumer = :consumer AND topic = :topic AND part = :part AND off < :floor AND at <= {past}
"""


class MarkExpiredError(RejectRecord):
    """Rejects a replayed record whose mark may have been pruned, so that its effect cannot happen twice."""


class Statements(NamedTuple):
    """For one kind of database; parameters are ``:name``."""

    create: str
    begin: str
    prune: str

    def for_psycopg(self) -> Statements:
        """The same as psycopg wants them."""
        return Statements(*map(for_psycopg, self))


def for_postgres(table: str) -> Statements:
    create = _CREATE.format(table=table, time="timestamptz")
    return Statements(
        tables.in_postgres(table, create, _LOCK),
        _BEGIN.format(table=table, now="clock_timestamp()"),
        _PRUNE.format(table=table, past="clock_timestamp() - make_interval(secs => :keep)"),
    )


def for_sqlite(table: str) -> Statements:
    now = "CAST(strftime('%s', 'now') AS INTEGER)"
    return Statements(
        _CREATE.format(table=table, time="integer"),
        _BEGIN.format(table=table, now=now),
        _PRUNE.format(table=table, past=f"{now} - :keep"),
    )


class Marks:
    """Holds the settings that all inboxes share.

    Args:
        consumer: the name under which marks are stored. Give each group its own name.
        table: the table's name, optionally with a schema.
        keep: seconds for which ``prune`` keeps marks, and so how far back a named replay may reach;
            ``math.inf``: marks are never deleted.
        now: returns seconds since the Unix epoch.

    Raises:
        InvalidArgumentError: a name or ``keep`` is invalid.
    """

    def __init__(
        self,
        consumer: str,
        *,
        table: str = TABLE,
        keep: Duration = KEEP,
        now: Callable[[], float] = time.time,
    ) -> None:
        if not isinstance(consumer, str) or not 1 <= len(consumer) <= _MAX_CONSUMER:
            raise InvalidArgumentError(
                f"consumer must be a name of 1 to {_MAX_CONSUMER} characters", metadata={"field": "consumer"}
            )
        self.consumer = consumer
        self.table = check_table(table)
        self.keep = _checked(keep)
        self._now = now

    def mark(self, record: Record) -> dict[str, Any]:
        """Return the record's mark: its position or, for a redriven record, the original's position."""
        topic, part, off, append_us = _origin(record)
        return {
            "consumer": self.consumer,
            "topic": topic,
            "part": part,
            "off": off,
            "append_us": append_us,
        }

    def is_new(self, record: Record, *, marked_now: bool) -> bool:
        """Return whether a record is to be handled, given whether ``begin`` has just inserted its mark.

        Raises:
            MarkExpiredError: the record is replayed, and so old that an earlier mark may have been pruned.
        """
        if marked_now and record.replay and self._now() - _origin(record)[3] / 1e6 >= self.keep:
            raise MarkExpiredError(
                f"replay {record.replay} brings a record that is older than the inbox keeps marks "
                f"(keep={self.keep:g}), so its effect may have happened already"
            )
        return marked_now

    def pruned(
        self, floors: Mapping[tuple[str, int], int], keep: Duration | None
    ) -> Iterator[dict[str, Any]]:
        """Parameters of the deletions below a group's offsets.

        Raises:
            InvalidArgumentError: the time is out of range.
        """
        keep = self.keep if keep is None else _checked(keep)
        self.keep = min(self.keep, keep)
        if keep == math.inf:
            return
        for (topic, partition), floor in sorted(floors.items()):
            yield {
                "consumer": self.consumer,
                "topic": topic,
                "part": partition,
                "floor": floor,
                "keep": float(keep),
            }


def _checked(keep: Duration) -> float:
    keep = seconds_of(keep, "keep")
    if not isinstance(keep, int | float) or keep < 0:
        raise InvalidArgumentError(f"keep must be 0 seconds or more, not {keep}", metadata={"field": "keep"})
    return keep


def _origin(record: Record) -> tuple[str, int, int, int]:
    """Place and time of append of a record, or of the one it is a repetition of."""
    return origin(record.topic, record.headers) or (
        record.topic,
        record.partition,
        record.offset,
        record.append_time_us,
    )

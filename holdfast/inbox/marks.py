"""Marks: which records a consumer has handled, and the statements that keep them.

One statement decides: an insert that does nothing when the mark is there. In PostgreSQL a second insert
waits on the key until the first one's transaction ends. So a member whose lease is long gone does no harm,
whatever brokers believe. In a handler that wait is short, and then ``InboxWatch`` parks the record.

Marks are deleted by the group's offsets and by age. Offsets alone would not do. A dead letter is settled, but
its effect may have been committed by an attempt whose acknowledgement was lost: without the mark, to redrive
it would repeat the effect. And the mark of a redriven record lies below the offset from the start.

A seek or a named replay brings records whose marks were deleted. So ``prune`` first stores a *horizon*: the
highest offset and time of append among the marks that it deletes. ``begin`` refuses a record that has no mark
and is within both. The horizon is a row of the same table with ``-1 - partition`` in the column ``part``. It
therefore needs no migration, earlier releases ignore it, and deleting a consumer's rows deletes it too.

Earlier releases pruned without a horizon, so a replayed record without a mark is also refused by its age.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from holdfast.client.model.delivery import SUBSCRIPTION_FIELD
from holdfast.client.model.handler_errors import UnsafeToAnswer
from holdfast.client.model.times import Duration, seconds_of
from holdfast.client.model.types import Record
from holdfast.common.log_limit import LogLimit
from holdfast.common.redrives import origin
from holdfast.common.repartitioning import original_of
from holdfast.database.errors import sqlstate_of
from holdfast.database.names import check_table
from holdfast.errors import InvalidArgumentError
from holdfast.inbox.statements import Statements, Steps
from holdfast.text import shell
from holdfast.text.advice_log import advice_logger
from holdfast.text.places import format_place
from holdfast.text.sizes import counted

if TYPE_CHECKING:
    from holdfast.client.handlers.calling.inbox_watch import InboxWatch, Sighting

logger = advice_logger(__name__)

TABLE = "holdfast_inbox"
#: Marks below the group's offset are kept this many seconds, in case a handled record is redriven later.
KEEP = 86_400.0

_MAX_CONSUMER = 249
#: The inbox warns at 1, 10, 100 and so on of the records that it skips. It counts anew after this many
#: seconds without a skip.
_SKIP_PAUSE = 600.0
#: The clocks of a worker and a broker may differ by this many seconds when a record's age is judged.
_CLOCK_MARGIN = 600.0
#: PostgreSQL's codes lock_not_available and serialization_failure. At REPEATABLE READ and above, the second
#: one ends the wait for a transaction that commits the mark.
_CONTENDED = ("55P03", "40001")


class MarkExpiredError(UnsafeToAnswer):
    """Rejects a record whose mark may have been pruned, to prevent a repeated effect."""


class Marks:
    """Holds the settings that all inboxes share.

    Args:
        consumer: the name under which marks are stored. Give each group its own name.
        table: the table's name, optionally with a schema.
        keep: seconds for which ``prune`` keeps marks, or ``math.inf``. This limits how far back a seek or
            replay may go.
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
        self._skips, self._warn_at, self._skipped_at = 0, 1, -math.inf
        self._logged: dict[tuple[str, int], str] = {}
        self._redrive_warnings = LogLimit()

    def mark(self, record: Record) -> dict[str, Any]:
        """Return the record's mark: its position or, for a redriven record, the original's position."""
        return self._at(*original_place(record))

    def _at(self, topic: str, part: int, off: int, append_us: int) -> dict[str, Any]:
        return {"consumer": self.consumer, "topic": topic, "part": part, "off": off, "append_us": append_us}

    def _beginning(self, sql: Statements, record: Record) -> Steps[bool]:
        """Mark a record, and tell whether it is new.

        A redriven copy is judged by its own position, because its original is often behind the horizon. It
        gets a mark there too, so that the horizon passes the copy when its marks are deleted.

        A copy that `holdfast repartition` has made is also judged by its original.
        """
        sighting = _sighting_of(record)
        source = original_of(record.headers)
        known = None if source is None else (yield sql.of_original, self._at(*source))
        if known is not None and known < 0 and not record.redriven:
            raise self._expired(record, "POSITION")
        own = self._at(record.topic, record.partition, record.offset, record.append_time_us)
        age = self._now() - record.append_time_us / 1e6
        values = own | {"is_young": age < max(self.keep / 2, self.keep - _CLOCK_MARGIN)}
        marked = yield from _inserting(sql.begin, sql.begin_limited, values, sighting)
        if not marked and (horizon := (yield sql.refusing, own)) is not None:
            raise self._expired(record, horizon + 1)
        ours: set[tuple[str, int, int, int]] = set()
        if sighting is not None and (written := sighting.watch.written) is not None:
            ours = written.setdefault((self.table, self.consumer), ours)
            place = (*record[:3], record.append_time_us)
            if marked:
                ours.add(place)
            elif place not in ours:
                self._warn_of_earlier_test(record)
                return False
        if marked and (original := self.mark(record)) != own:
            marked = yield from _inserting(sql.mark_origin, sql.mark_origin_limited, original, sighting)
            if marked:
                ours.add(original_place(record))
            elif not record.replay:
                self._warn_of_skipped_redrive(record)
                return False
        marked = marked and (known is None or known < 0)
        if not marked and sighting is not None and record.replay:
            sighting.watch.count_skip(sighting.job, self._rebuild)
        elif not marked:
            self._count_skip(record)
        return self.is_new(record, marked_now=bool(marked))

    def _pruning(self, sql: Statements, partitions: list[dict[str, Any]]) -> Steps[int]:
        """Move the horizons, delete the marks behind them, and return the number of those marks."""
        gone = 0
        for values in partitions:
            if (yield sql.add_horizon, values):
                yield sql.drop_horizons, values
            gone += yield sql.prune, values
        return gone

    def _expired(self, record: Record, forward: int | str) -> MarkExpiredError:
        """Return the error for a refused record, and log it once for each horizon of a partition."""
        seek = shell.command(
            "group seek", "GROUP", topic=record.topic, partition=record.partition, to=forward
        )
        mistake, command = "seek forward", seek
        if record.replay:
            mistake, command = "cancel the replay", shell.command("group replay cancel", record.replay)
        # The first 200 bytes must make sense alone, because dead letters and the worker's log keep no more.
        error = MarkExpiredError(
            f"the inbox has pruned this far (keep={self.keep:g}), so a redrive may repeat an effect. "
            f"After a mistake, {mistake}; to rebuild, delete the inbox's rows. "
            "The worker's log has the commands for both cases. "
            f"Mistake: run `{command}`, and discard these dead letters. Rebuild: {self._rebuild}"
        )
        if self._logged.get((record.topic, record.partition)) != command:
            self._logged[record.topic, record.partition] = command
            place = format_place(record.topic, record.partition, record.offset)
            logger.warning("inbox %r refuses %s: %s", self.consumer, place, error)
        return error

    def _warn_of_skipped_redrive(self, record: Record) -> None:
        if self._redrive_warnings.allows(self._now()):
            text = (
                "inbox %r skips the redrive of %s, because a call has already committed its work on that "
                "record. To handle it again, publish it as a new record (said up to ten times a minute)"
            )
            logger.warning(text, self.consumer, format_place(*original_place(record)[:3]))

    def _warn_of_earlier_test(self, record: Record) -> None:
        text = (
            "inbox %r skips %s because of a mark that this TestBus has not written. An earlier test has "
            "probably left it, because every TestBus starts at the same time and offset. Empty the table %s "
            "between tests"
        )
        logger.warning(text, self.consumer, format_place(*record[:3]), self.table)

    def _count_skip(self, record: Record) -> None:
        now = self._now()
        if now - self._skipped_at > _SKIP_PAUSE:
            self._skips, self._warn_at = 0, 1
        self._skips, self._skipped_at = self._skips + 1, now
        if self._skips >= self._warn_at:
            self._warn_at *= 10
            text = (
                "inbox %r has skipped %s so far, the last at %s. That is right after a crash, or after a "
                "seek that must repeat no effect. To rebuild instead, %s"
            )
            place = format_place(record.topic, record.partition, record.offset)
            logger.warning(text, self.consumer, counted(self._skips, "handled record"), place, self._rebuild)

    @property
    def _rebuild(self) -> str:
        name = self.consumer.replace("'", "''")
        delete = f"DELETE FROM {self.table} WHERE consumer = '{name}'"
        return (
            'follow "Rebuild" in docs/operate/after-a-mistake.md. To rebuild in place, stop the workers, '
            f"empty your own tables, run `{delete}`, and seek to earliest. Do that only if the handler "
            "sends no mails and publishes no events, because it would send them all again."
        )

    def is_new(self, record: Record, *, marked_now: bool) -> bool:
        """Return whether a record is to be handled, given whether ``begin`` has just inserted its mark.

        Raises:
            MarkExpiredError: the record is replayed, and so old that an earlier mark may have been pruned.
        """
        if marked_now and record.replay and self._now() - original_place(record)[3] / 1e6 >= self.keep:
            raise MarkExpiredError(
                f"replay {record.replay} brings a record that is older than the inbox keeps marks "
                f"(keep={self.keep:g}), so its effect may have happened already. After a mistake, cancel the "
                "replay; to rebuild, use an inbox with another name and keep=math.inf"
            )
        return marked_now

    def pruned(
        self, floors: Mapping[tuple[str, int], int], keep: Duration | None
    ) -> Iterator[dict[str, Any]]:
        """Return the parameters of the statements that delete the marks below a group's offsets.

        Raises:
            InvalidArgumentError: the time is out of range.
        """
        keep = self.keep if keep is None else _checked(keep)
        if keep < self.keep:
            text = (
                "inbox %r is pruned with keep=%g, but was created with keep=%g; create it with the shorter "
                "time, or at PostgreSQL's level SERIALIZABLE a seek can repeat effects"
            )
            logger.warning(text, self.consumer, keep, self.keep)
            self.keep = keep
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


def _sighting_of(record: Record) -> Sighting | None:
    """Find the running call of a record; return None outside of handlers. Any thread may ask."""
    # A program's test may pass a stand-in that has only the attributes of a record.
    source = record[SUBSCRIPTION_FIELD] if isinstance(record, tuple) else None
    watch: InboxWatch | None = getattr(source, "inbox_watch", None)
    return None if watch is None else watch.find(record)


def _inserting(plain: str, limited: str, values: dict[str, Any], sighting: Sighting | None) -> Steps[Any]:
    """Insert a mark. In a handler, park the record instead of waiting long for another transaction."""
    if sighting is None or (wait := sighting.watch.wait_limit(sighting.call)) is None:
        return (yield plain, values)
    try:
        return (yield limited, values | {"wait_ms": math.ceil(wait * 1000)})
    except Exception as error:
        if sqlstate_of(error) not in _CONTENDED:
            raise
        raise sighting.watch.park(sighting.call, sighting.job) from error


def _checked(keep: Duration) -> float:
    keep = seconds_of(keep, "keep")
    if not isinstance(keep, int | float) or keep < 0:
        raise InvalidArgumentError(f"keep must be 0 seconds or more, not {keep}", metadata={"field": "keep"})
    return keep


def original_place(record: Record) -> tuple[str, int, int, int]:
    """Return the place and the append time of a record, or of its original if the record is a copy."""
    return origin(record.topic, record.headers) or (
        record.topic,
        record.partition,
        record.offset,
        record.append_time_us,
    )

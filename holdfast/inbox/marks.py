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
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import compress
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
from holdfast.inbox.statements import MARKED, PRUNED, Given, Place, Statements, Steps, for_each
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

    def _beginning(self, sql: Statements, records: Sequence[Record]) -> Steps[list[bool]]:
        """Mark records, and tell of each whether it is new.

        A redriven copy is judged by its own position, because its original is often behind the horizon. It
        gets a mark there too, so that the horizon passes the copy when its marks are deleted.

        All workers insert marks in the same order. Otherwise the batches [a, b] and [b, a] could each take
        one mark, and wait for the other. A redriven copy sorts as its original, whose mark it takes.
        """
        claims = [_Claim(record) for record in records]
        in_order = sorted(claims, key=lambda claim: claim.original)
        yield from self._checking_sources(sql, in_order)
        yield from self._inserting(sql, in_order)
        unmarked = [claim for claim in in_order if claim.own not in claim.inserted]
        horizons = yield from self._asking(sql.refusing, [claim.own for claim in unmarked])
        for claim, horizon in zip(unmarked, horizons, strict=True):
            if horizon is not None:
                raise self._expired(claim.record, horizon + 1)
        return [self._judge(claim) for claim in claims]

    def _asking(self, query: str, places: list[Place]) -> Steps[list[Any]]:
        return for_each(query, [Given(*place, *place) for place in places], {"consumer": self.consumer})

    def _checking_sources(self, sql: Statements, claims: list[_Claim]) -> Steps[None]:
        """Judge the copies that `holdfast repartition` has made by their originals too."""
        sources = {claim: source for claim in claims if (source := original_of(claim.record.headers))}
        answers = yield from self._asking(sql.of_original, list(sources.values()))
        for claim, answer in zip(sources, answers, strict=True):
            if answer == PRUNED and not claim.record.redriven:
                raise self._expired(claim.record, "POSITION")
            claim.is_source_marked = answer == MARKED

    def _inserting(self, sql: Statements, claims: list[_Claim]) -> Steps[None]:
        """Insert the marks. In a handler, end the call instead of waiting long for another transaction."""
        takers: dict[Place, _Claim] = {}  # If several records need the same mark, the first one gets it.
        for claim in claims:
            takers.setdefault(claim.own, claim)
            takers.setdefault(claim.original, claim)
        young_us = (self._now() - max(self.keep / 2, self.keep - _CLOCK_MARGIN)) * 1e6
        marks = [Given(*place, *it.own, it.record.append_time_us > young_us) for place, it in takers.items()]
        text, shared = sql.begin, dict[str, Any](consumer=self.consumer)
        sighting = claims[0].sighting
        wait = None if sighting is None else sighting.watch.wait_limit(sighting.call)
        if wait is not None:
            text, shared["wait_ms"] = sql.begin_limited, math.ceil(wait * 1000)
        try:
            are_inserted = yield from for_each(text, marks, shared)
        except Exception as error:
            if sighting is None or wait is None or sqlstate_of(error) not in _CONTENDED:
                raise
            if len(claims) > 1:
                raise sighting.watch.halve(sighting.call) from error
            raise sighting.watch.park(sighting.call, sighting.job) from error
        for place, claim in compress(takers.items(), are_inserted):
            claim.inserted.append(place)

    def _judge(self, claim: _Claim) -> bool:
        """Tell whether a record is new, after its marks were inserted. Log why it is not."""
        record, sighting = claim.record, claim.sighting
        if sighting is not None and (written := sighting.watch.written) is not None:
            ours = written.setdefault((self.table, self.consumer), set())
            ours.update(claim.inserted)
            if claim.own not in ours:
                self._warn_of_earlier_test(record)
                return False
        has_own, has_original = claim.own in claim.inserted, claim.original in claim.inserted
        if has_own and has_original and not claim.is_source_marked:
            return self.is_new(record, marked_now=True)
        if has_own and not has_original and not record.replay:
            self._warn_of_skipped_redrive(record)
        elif sighting is not None and record.replay:
            sighting.watch.count_skip(sighting.job, self._rebuild)
        else:
            self._count_skip(record)
        return False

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
                "inbox %r has skipped %s so far, the last at %s. That is expected after a crash, or after "
                "a seek that must repeat no effect. In both cases, do nothing. If you meant to rebuild, %s"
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


class _Claim:
    """Holds a record while its marks are inserted, and what the database has said of it."""

    def __init__(self, record: Record) -> None:
        self.record, self.sighting = record, _sighting_of(record)
        self.own: Place = record.topic, record.partition, record.offset, record.append_time_us
        self.original = original_place(record)
        #: The marks that were inserted for this record.
        self.inserted: list[Place] = []
        #: The record is a copy of a repartitioning, and its original has a mark.
        self.is_source_marked = False


def _sighting_of(record: Record) -> Sighting | None:
    """Find the running call of a record; return None outside of handlers. Any thread may ask."""
    # A program's test may pass a stand-in that has only the attributes of a record.
    source = record[SUBSCRIPTION_FIELD] if isinstance(record, tuple) else None
    watch: InboxWatch | None = getattr(source, "inbox_watch", None)
    return None if watch is None else watch.find(record)


def _checked(keep: Duration) -> float:
    keep = seconds_of(keep, "keep")
    if not isinstance(keep, int | float) or keep < 0:
        raise InvalidArgumentError(f"keep must be 0 seconds or more, not {keep}", metadata={"field": "keep"})
    return keep


def original_place(record: Record) -> Place:
    """Return the place and the append time of a record, or of its original if the record is a copy."""
    return origin(record.topic, record.headers) or (
        record.topic,
        record.partition,
        record.offset,
        record.append_time_us,
    )

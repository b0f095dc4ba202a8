"""Defines what calls return: acknowledgements, records, batches, topics, and the cluster's state."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from itertools import compress, repeat
from operator import ne
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, cast

from holdfast.client.model import trace_headers as tracing
from holdfast.client.model.bookmark import Bookmark, BookmarkAfter, no_bookmark
from holdfast.client.model.delivery import SUBSCRIPTION_FIELD, subscription_of
from holdfast.client.model.running_call import RUNNING_SENDS
from holdfast.client.model.times import Duration, from_us, moment
from holdfast.common.redrives import is_copy, may_have_copies
from holdfast.errors import FailedPreconditionError
from holdfast.headers import LATE, Headers, route_origin

if TYPE_CHECKING:
    from opentelemetry.context import Context

    from holdfast.client.model.backlog import BacklogLimit, GroupBacklog
    from holdfast.records import DecodedBatch


# -- publishing ------------------------------------------------------------------


class Ack(NamedTuple):
    """Confirms that a majority of the brokers has a record on disk, and gives its position.

    Attributes:
        duplicate: whether the record was stored earlier under its idempotency key, perhaps by a retry of the
            same call. The position is then that of the first record.
    """

    topic: str
    partition: int
    offset: int
    duplicate: bool = False


@dataclass(frozen=True, slots=True)
class BatchAck:
    """Confirms that ``count`` records are stored, starting at ``base_offset``."""

    topic: str
    partition: int
    base_offset: int
    count: int


@dataclass(frozen=True, slots=True)
class PublishSummary:
    """Says what ``publish_many`` has written: ``count`` records, in the batches of ``acks``."""

    topic: str
    count: int
    acks: tuple[BatchAck, ...]


# -- reading -----------------------------------------------------------------------


class Acknowledger(Protocol):
    """Acknowledges the records that it has delivered."""

    def ack(self, record: Record) -> Awaitable[None]: ...


class Settler(Acknowledger, Protocol):
    """Also nacks, parks, rejects and releases records, as a member of a defined group can."""

    def nack(self, record: Record, delay: Duration | None, error: str) -> Awaitable[None]: ...

    def park(self, record: Record, delay: Duration | None, error: str) -> Awaitable[None]: ...

    def reject(self, record: Record, error: str) -> Awaitable[None]: ...

    def release(self, record: Record) -> Awaitable[None]: ...

    def extend(self, record: Record, seconds: Duration) -> Awaitable[None]: ...


class Record[Payload = Any](NamedTuple):
    """Holds one record as it was read.

    Attributes:
        key: None when the record has none.
        timestamp_us: event time, microseconds since the Unix epoch.
        append_time_us: when the leader appended the record. It never decreases within a partition.
        headers: (name, value) pairs; names may repeat.
        subscription: the member that acknowledges the record, or None for a record from ``replay``.
        attempt: 1 at the first delivery. If the group has a definition, each failure adds one.
    """

    topic: str
    partition: int
    offset: int
    key: bytes | None
    value: bytes
    timestamp_us: int
    append_time_us: int
    headers: Headers = ()
    subscription: Acknowledger | None = None
    attempt: int = 1

    @property
    def timestamp(self) -> datetime:
        """Return the event time in UTC, clamped to the range of ``datetime``."""
        return moment(self.timestamp_us)

    @property
    def append_time(self) -> datetime:
        """Return the time at which the leader appended the record, in UTC."""
        return from_us(self.append_time_us)

    @property
    def bookmark(self) -> Bookmark:
        """Return the position after this record, for ``replay(..., resume=)``.

        Raises:
            FailedPreconditionError: the record has no bookmark. Only a replay of a list or pattern gives
                bookmarks, and only with ``follow`` or ``resume``.
        """
        raise no_bookmark()

    @property
    def payload(self) -> Payload:
        """Return the value, decoded into the type that was given as ``replay(..., payload=)``.

        Raises:
            PayloadError: this value cannot be decoded. The replay can continue with the next record.
            FailedPreconditionError: the record does not come from such a replay.
        """
        raise FailedPreconditionError("only the records of replay(..., payload=TYPE) have a payload")

    @property
    def redriven(self) -> bool:
        """Tell whether this is a copy that a redrive published; the original may be in the topic too."""
        return is_copy(self.topic, self.headers)

    @property
    def redelivered(self) -> bool:
        """Tell whether the record has failed before, or was possibly held by a member that crashed.

        This is a hint for handlers and ``join``. It cannot detect redeliveries after a seek or an election.
        """
        return self.attempt > 1 or getattr(self[SUBSCRIPTION_FIELD], "follows_loss", False)

    @property
    def replay(self) -> str | None:
        """Return the name of the named replay that delivered this record; None for a live record."""
        return getattr(self.subscription, "replay", None)

    @property
    def routed_from(self) -> tuple[str, int, int] | None:
        """Return the topic, partition and offset of the original if a route made this record, else None."""
        found = route_origin(self.headers)
        return None if found is None else found[1:]

    @property
    def is_late(self) -> bool:
        """Tell whether a route's repair made this copy, which may then follow newer records of its key."""
        return self.header(LATE) is not None

    def header(self, name: str) -> bytes | None:
        """Return the value of the first header with this name."""
        for found, value in self.headers:
            if found == name:
                return value
        return None

    def header_text(self, name: str) -> str | None:
        """Return the first header of this name as text. Bytes that are not UTF-8 become U+FFFD."""
        value = self.header(name)
        return None if value is None else value.decode(errors="replace")

    def trace_context(self) -> Context | None:
        """Return the OpenTelemetry context of the span that published the record, or None.

        Hand it to ``tracer.start_as_current_span(..., context=...)``, or link to it.
        """
        return tracing.extract(self.headers)

    def ack(self) -> Awaitable[None]:
        """Acknowledge a consumed record; see ``Subscription.ack``.

        In a handler, the ack takes effect only when the records that the call has sent before are stored.

        Raises:
            FailedPreconditionError: the record was replayed, not consumed.
        """
        subscription = self.subscription
        if subscription is None:
            raise FailedPreconditionError("a replayed record has nothing to acknowledge; use subscribe()")
        if (sends := RUNNING_SENDS.get()) is not None and sends.is_used:
            return cast("Awaitable[None]", sends.ack(self))
        return subscription.ack(self)

    def nack(self, delay: Duration | None = None, error: str = "") -> Awaitable[None]:
        """Report a failure. The record is retried, or becomes a dead letter after its last attempt.

        Args:
            delay: the seconds until the retry. The default comes from the group's retry policy.
            error: the error text, of which the brokers keep 200 bytes.

        Raises:
            FailedPreconditionError: the record does not come from a handler or ``Client.join``.
            InvalidArgumentError: the delay is more than seven days; the record is unchanged.
        """
        return self._settler().nack(self, delay, error)

    def park(self, delay: Duration | None = None, error: str = "") -> Awaitable[None]:
        """Set the record aside without using an attempt.

        Args:
            delay: the seconds until it is delivered again. With None, it waits for ``Client.restore_parked``.

        Raises:
            FailedPreconditionError: see ``nack``.
        """
        return self._settler().park(self, delay, error)

    def reject(self, error: str = "") -> Awaitable[None]:
        """Move the record to the dead-letter topic without a retry.

        Raises:
            FailedPreconditionError: see ``nack``.
        """
        return self._settler().reject(self, error)

    def release(self) -> Awaitable[None]:
        """Return the record to the group without using an attempt.

        Raises:
            FailedPreconditionError: see ``nack``.
        """
        return self._settler().release(self)

    def extend(self, seconds: Duration) -> Awaitable[None]:
        """Extend the record's lease to this many seconds from now, even if heartbeats stop.

        Raises:
            FailedPreconditionError, InvalidArgumentError: see ``nack``.
        """
        return self._settler().extend(self, seconds)

    def _settler(self) -> Settler:
        if self.subscription is None or not hasattr(self.subscription, "nack"):
            raise FailedPreconditionError("only a member of a defined group can say that; use Client.join()")
        return cast("Settler", self.subscription)

    def __repr__(self) -> str:
        return (
            f"Record({self.topic}[{self.partition}]@{self.offset}, key={self.key!r}, value={self.value!r}, "
            f"timestamp={self.timestamp:%Y-%m-%dT%H:%M:%S.%fZ}, headers={self.headers!r})"
        )


# The property is added here, because a NamedTuple's body cannot give a field and a property the same name.
Record.subscription = property(subscription_of)  # type: ignore[assignment]

#: Builds a Record from a tuple of its fields without entering Python code.
make_record = partial(tuple.__new__, Record)


class Batch:
    """Holds some records of one partition as columns. Do not change the lists.

    Attributes:
        topic: the topic's name.
        partition: the partition's number.
        append_time_us: when the leader appended the batch's first record.
        offsets: one per record, ascending.
    """

    __slots__ = (
        "_append_times",
        "_columns",
        "_pick",
        "append_time_us",
        "bookmark_after",
        "may_have_copies",
        "offsets",
        "partition",
        "topic",
    )

    def __init__(
        self,
        topic: str,
        partition: int,
        base_offset: int,
        append_time_us: int | list[int],
        columns: DecodedBatch,
        pick: range | list[int],
    ) -> None:
        self.topic = topic
        self.partition = partition
        # This is one time for the whole batch, or a list with a time for each record.
        self._append_times = append_time_us
        self.append_time_us = (
            append_time_us if isinstance(append_time_us, int) else append_time_us[pick[0] if pick else 0]
        )
        self._columns = columns
        self._pick = pick
        self.bookmark_after: BookmarkAfter | None = None
        # A replay clears this for most batches, so that nobody decodes their headers to find redriven copies.
        self.may_have_copies = True
        self.offsets: Sequence[int]
        if isinstance(pick, range):
            self.offsets = range(base_offset + pick.start, base_offset + pick.stop)
        else:
            self.offsets = [base_offset + index for index in pick]

    def __len__(self) -> int:
        return len(self._pick)

    @property
    def first_offset(self) -> int:
        """Return the offset of the first record."""
        return self.offsets[0]

    @property
    def last_offset(self) -> int:
        """Return the offset of the last record."""
        return self.offsets[-1]

    @property
    def bookmark(self) -> Bookmark:
        """Return the ``Record.bookmark`` of the last of these records."""
        if self.bookmark_after is None:
            raise no_bookmark()
        return self.bookmark_after(self.last_offset)

    @property
    def values(self) -> list[bytes]:
        return self._picked(self._columns.values)

    @property
    def keys(self) -> list[bytes | None]:
        """Return the key of each record, with None for a record without a key."""
        if not self._columns.has_keys:
            return [None] * len(self._pick)
        return [key or None for key in self._picked(self._columns.keys)]

    @property
    def timestamps_us(self) -> list[int]:
        """Return the event time of each record, in microseconds since the Unix epoch."""
        return self._picked(self._columns.timestamps_us)

    @property
    def append_times_us(self) -> list[int]:
        """Return when the leader appended each record, in microseconds since the Unix epoch."""
        times = self._append_times
        return [times] * len(self._pick) if isinstance(times, int) else self._picked(times)

    @property
    def headers(self) -> list[Headers]:
        """Return the (name, value) pairs of each record. Most records have none."""
        if not self._columns.has_headers:
            return [()] * len(self._pick)
        return self._picked(self._columns.headers)

    def records(self, subscription: Acknowledger | None = None) -> Iterator[Record]:
        """Yield the records, creating each on demand."""
        keys = self.keys if self._columns.has_keys else repeat(None)
        headers = self.headers if self._columns.has_headers else repeat(())
        times = self._append_times
        return map(
            make_record,
            zip(
                repeat(self.topic),
                repeat(self.partition),
                self.offsets,
                keys,
                self.values,
                self.timestamps_us,
                repeat(times) if isinstance(times, int) else self._picked(times),
                headers,
                repeat(subscription),
                repeat(1),
                strict=False,  # Some columns repeat one value without end.
            ),
        )

    def select(self, indexes: Sequence[int]) -> Batch:
        """Return a batch of the records at these indexes of this batch."""
        base_offset = self.offsets[0] - self._pick[0] if self._pick else 0
        pick = [self._pick[index] for index in indexes]
        chosen = Batch(self.topic, self.partition, base_offset, self._append_times, self._columns, pick)
        chosen.bookmark_after, chosen.may_have_copies = self.bookmark_after, self.may_have_copies
        return chosen

    def by_append_time(self) -> Iterator[Batch]:
        """Yield the records in order, as batches in which all records have the same append time."""
        if isinstance(self._append_times, int) or len(self._pick) <= 1:
            yield self
            return
        times, pick, first = self.append_times_us, self._pick, 0
        base_offset = self.offsets[0] - pick[0]
        for end in (*compress(range(1, len(times)), map(ne, times, times[1:], strict=False)), len(times)):
            part = Batch(
                self.topic, self.partition, base_offset, times[first], self._columns, pick[first:end]
            )
            part.bookmark_after, part.may_have_copies, first = self.bookmark_after, self.may_have_copies, end
            yield part

    def __iter__(self) -> Iterator[Record]:
        return self.records()

    def __repr__(self) -> str:
        where = f"{self.topic}[{self.partition}]@{self.first_offset}..{self.last_offset}"
        return f"Batch({where}, {len(self)} records)"

    def _picked[T](self, column: list[T]) -> list[T]:
        pick = self._pick
        if isinstance(pick, range):
            return column if len(pick) == len(column) else column[pick.start : pick.stop]
        return [column[index] for index in pick]


def decoded_extent(batch: Batch) -> tuple[int, int]:
    """Return the base offset and the bytes of the decoded batch that these records keep in memory."""
    return batch.offsets[0] - batch._pick[0], batch._columns.size


def records_with(batch: Batch, mark: bytes) -> Iterator[tuple[bytes | None, bytes, Headers]]:
    """Yield the key, value and headers of the records whose headers contain these bytes; decode no others."""
    if (column := batch._columns.header_column) is not None:
        for index, headers in column.containing(mark):
            if index in batch._pick:
                yield *batch._columns.key_and_value(index), headers


def select_copies(batch: Batch, keeps: Callable[[Headers], bool]) -> Batch:
    """Return a batch without the redriven copies that a test of their headers rejects."""
    if not may_have_copies(batch._columns):
        return batch
    return batch.select([at for at, headers in enumerate(batch.headers) if keeps(headers)])


# -- topics and the cluster --------------------------------------------------------


@dataclass(frozen=True, slots=True)
class PartitionInfo:
    """Describes a partition. Its offsets run from ``start_offset`` up to, not including, ``end_offset``.

    Attributes:
        removed: the offsets in that range whose records were compacted away or erased.
    """

    partition: int
    start_offset: int
    end_offset: int
    bytes: int
    removed: int = 0

    @property
    def records(self) -> int:
        """Return the number of records that the partition holds."""
        return self.end_offset - self.start_offset - self.removed


@dataclass(frozen=True, slots=True)
class TopicInfo:
    """Describes a topic. ``Client.create_topic`` explains the settings.

    A field whose name ends in ``_ms`` or ``_bytes`` holds a setting as a number, which is 0 if the setting is
    off. The properties return the same settings under the names and in the forms that the calls take.

    Attributes:
        partition_info: empty in the results of calls that create or change a topic.
        backlogs: how much of each backlog limit is used. Only ``Client.topic`` fills it.
    """

    name: str
    partitions: int
    max_record_bytes: int
    retention_ms: int
    retention_bytes: int
    created_at: datetime
    partition_info: tuple[PartitionInfo, ...] = ()
    idempotency_ttl_ms: int = 0
    backlog: tuple[BacklogLimit, ...] = ()
    backlogs: tuple[GroupBacklog, ...] = ()
    priority: str = "normal"
    compact_after_ms: int = 0
    tombstone_ttl_ms: int = 0
    archive_after_ms: int = 0
    protected: bool = False
    reply_group: str = ""

    @property
    def max_record(self) -> int | None:
        """Return the maximum size of a record in bytes, or None if the broker's limit applies."""
        return self.max_record_bytes or None

    @property
    def retention(self) -> timedelta | None:
        """Return how long records are kept, or None if their age has no limit."""
        return timedelta(milliseconds=self.retention_ms) or None

    @property
    def retention_size(self) -> int | None:
        """Return the size in bytes to which each partition is trimmed, or None."""
        return self.retention_bytes or None

    @property
    def idempotency_ttl(self) -> timedelta | None:
        """Return how long idempotency keys are remembered, or None if the topic refuses them."""
        return timedelta(milliseconds=self.idempotency_ttl_ms) or None

    @property
    def compact_after(self) -> timedelta | None:
        """Return after which time a record replaces older ones of its key, or None without compaction."""
        return timedelta(milliseconds=self.compact_after_ms) or None

    @property
    def tombstone_ttl(self) -> timedelta | None:
        """Return how long tombstones stay, or None if that was never set."""
        return timedelta(milliseconds=self.tombstone_ttl_ms) or None

    @property
    def archive_after(self) -> timedelta | None:
        """Return the age at which records move to the archive, or None."""
        return timedelta(milliseconds=self.archive_after_ms) or None


@dataclass(frozen=True, slots=True)
class MemberInfo:
    """Describes a broker of the cluster. Only the leader knows ``match_index`` and ``lag_entries``."""

    node_id: str
    client_address: str
    peer_address: str
    connected: bool
    match_index: int
    lag_entries: int
    #: The broker receives all data, but does not vote.
    learner: bool = False
    #: The id of the broker that this one replaces once it votes.
    replaces: str | None = None
    #: The site that the cluster has recorded for the broker.
    site: str = ""
    #: The broker is a learner outside the active site.
    standby: bool = False
    #: The age of the oldest log entry that a standby has not confirmed. Only the leader knows it.
    lag_seconds: float | None = None
    #: The size of all entries that a standby has not confirmed. Only the leader knows it.
    lag_bytes: int | None = None
    #: The two lags are lower bounds, because the standby may also lack entries from before the last election.
    lag_is_minimum: bool = False


@dataclass(frozen=True, slots=True)
class ClusterInfo:
    """Holds one broker's view of itself and its cluster."""

    cluster_id: str
    node_id: str
    version: str
    role: str
    leader_id: str | None
    leader_address: str | None
    term: int
    commit_index: int
    applied_index: int
    first_log_index: int
    last_log_index: int
    members: tuple[MemberInfo, ...]
    uptime_seconds: float
    data_bytes: int
    quota_bytes: int
    accepting_writes: bool
    #: The broker does not vote yet.
    joining: bool = False
    #: The cluster's feature level, and the highest level that this broker supports.
    level: int = 1
    highest_level: int = 1
    #: Maps the id of each broker that keeps the feature level from rising to the reason why it does.
    level_blockers: Mapping[str, str] = field(default_factory=dict)
    #: The time at which the level rises. Until then, all brokers can go back to the previous release.
    level_rises_at: datetime | None = None
    #: The hexadecimal id of the cluster's history, which a restore changes. It is empty if it is unknown.
    history: str = ""
    #: The broker's setting ``zone``.
    zone: str = ""
    #: The broker's files may hold bytes of erased records, until ``holdfast vacuum`` has run.
    needs_vacuum: bool = False
    #: The ids of brokers that were removed from the cluster.
    removed: tuple[str, ...] = ()
    #: The broker's setting ``site``, in lower case.
    site: str = ""
    #: The site whose brokers vote, or will vote once a switch has finished.
    active_site: str = ""
    #: After a promotion, the brokers of the lost site that are not known to be fenced.
    unfenced: tuple[str, ...] = ()
    #: The log index of the newest change of members. The change is final once ``commit_index`` reaches it.
    configuration_index: int = 0
    #: The median time that the broker's latest flushes waited for its disk, or 0 if it is not known.
    flush_seconds: float = 0.0
    #: The id and peer address of each process refused in the last 15 s because another broker has its id.
    refused_copies: tuple[tuple[str, str], ...] = ()
    #: Why the broker reads cold data without hints, and how to turn them on. It is empty if hints are on.
    hints_off: str = ""
    #: Hints are off because the broker's platform lacks them, so only another machine turns them on.
    hints_unsupported: bool = False
    #: A difference between the brokers' states that concerns this broker, with the cure, or empty.
    state_difference: str = ""
    #: The brokers whose state a majority has contradicted. They serve no clients.
    diverged: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class PartitionDigest:
    """Holds a partition's digest, which is equal on replicas that agree on all its records.

    Attributes:
        digest_before: the digest before the batch at ``start_offset``, or empty if unknown.
        rewrite_digest: the digest of changes by compaction and erase, or empty without any.
        applied_index, rewritten_at: the log index at which the broker read the partition, and that of its
            last rewrite. ``==`` ignores both.
    """

    topic: str
    partition: int
    start_offset: int
    end_offset: int
    digest: bytes
    digest_before: bytes = b""
    rewrite_digest: bytes = b""
    applied_index: int = field(default=0, compare=False)
    rewritten_at: int = field(default=0, compare=False)

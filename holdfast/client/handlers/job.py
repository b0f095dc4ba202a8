"""Defines the job, one record at a handler, and the decisions of the runner's core."""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import Context
from enum import Enum
from typing import NamedTuple, TypeAlias

from holdfast.client.handlers.classify import Verdict
from holdfast.client.handlers.hooks import Partition
from holdfast.client.handlers.subscriber import AnyHandler, Options
from holdfast.client.model.types import Record

#: Identifies records that are handled in order: (topic, partition), optionally followed by a key or offset.
QueueId: TypeAlias = tuple[str | int | bytes, ...]


class Why(Enum):
    """Names the reasons for cancelling a call."""

    TIMEOUT = "timeout"
    STOPPED = "stopped"


class Job:
    """Tracks a record from its delivery until it is settled. The first job of a batch stands for the call.

    Args:
        most: the size of the largest batch that may contain the record.
        since: the monotonic time of the record's arrival. A running call is measured from here.
    """

    __slots__ = (
        "company",
        "due",
        "handler",
        "is_refused",
        "leaving",
        "lost",
        "most",
        "number",
        "queue_id",
        "record",
        "since",
        "skip",
        "takes_deletion",
        "told",
        "why",
        "within",
    )

    def __init__(self, record: Record, queue_id: QueueId, most: int = 1, since: float = 0.0) -> None:
        self.record = record
        self.queue_id = queue_id
        self.most = most
        self.since = since
        #: The job's place in the order of arrival.
        self.number = 0
        #: The handler of the record's type, if the member has several.
        self.handler: AnyHandler | None = None
        #: The other jobs of the batch that this job leads, in order.
        self.company: Sequence[Job] = ()
        #: The monotonic time at which the call is cancelled or, once cancelled, abandoned.
        self.due: float | None = None
        #: The reason why the call was cancelled, if it was.
        self.why: Why | None = None
        #: The handler raised ``RetryLater`` for this record alone, so the breaker ignores the failure.
        self.is_refused = False
        #: The broker has taken the record back, so no outcome is reported.
        self.lost = False
        #: The record's partition is moving to another member.
        self.leaving = False
        #: The outcome has been reported, although the call may still run.
        self.told = False
        #: The record is settled without a call: it is redriven for another group, or its type is unknown.
        self.skip = False
        #: The record is a deletion, and the handler has got None for it.
        self.takes_deletion = False
        #: The call's context, which ties log lines about the call to its span.
        self.within: Context | None = None

    @property
    def batch(self) -> tuple[Job, ...]:
        """Return this job and the others of the batch that it leads."""
        return (self, *self.company)

    @property
    def given_up(self) -> bool:
        """Tell whether the job's call was cancelled."""
        return self.why is not None

    def options(self, member: Options) -> Options:
        """Return the options of this job's own handler, or else ``member``, the member's options."""
        return member if self.handler is None else self.handler.options

    def __repr__(self) -> str:
        return f"<job {self.place}>"

    @property
    def place(self) -> str:
        """Return the record's place for logs; of a batch, the first record's and the number of others."""
        record = self.record
        more = f" and {len(self.company)} more" if self.company else ""
        return f"{record.topic}[{record.partition}]@{record.offset}{more}"


class Begin(NamedTuple):
    """Tells the runner to call the handler."""

    job: Job


class Cancel(NamedTuple):
    """Tells the runner to cancel a call's task; a thread only sees ``given_up``."""

    job: Job


class Settle(NamedTuple):
    """Tells the runner to report a record's outcome to the broker."""

    record: Record
    verdict: Verdict


class Pause(NamedTuple):
    """Tells the runner to pause delivery, and whether an open breaker is the reason."""

    breaker: bool = False


class Resume(NamedTuple):
    """Tells the runner to resume delivery: of ``limit`` records, or as many as there is room for."""

    limit: int | None


class Resize(NamedTuple):
    """Tells the runner how many records the member may hold from now on."""

    records: int


class Assign(NamedTuple):
    """Announces new partitions; their records wait until ``on_assigned`` has returned."""

    partitions: tuple[Partition, ...]


class Revoke(NamedTuple):
    """Tells the runner to let go of a partition that is idle, overdue or already gone."""

    partition: Partition
    #: The monotonic time at which the partition moves anyway, or None if it has moved.
    until: float | None


class Leave(NamedTuple):
    """Tells the runner to leave the group; all outcomes are reported."""


class Warn(NamedTuple):
    """Holds a warning for the log.

    Attributes:
        records: the records that the warning concerns.
        call: the records' call, or None if they had no call or it is ending now.
    """

    text: str
    records: tuple[Record, ...] = ()
    call: Job | None = None


Decision: TypeAlias = Begin | Cancel | Settle | Pause | Resume | Resize | Assign | Revoke | Leave | Warn

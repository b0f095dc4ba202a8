"""One record at a handler, and what is to be done about it."""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import Context
from enum import Enum
from typing import NamedTuple, TypeAlias

from holdfast.client.handlers.classify import Verdict
from holdfast.client.types import Record

#: What is handled in order, one at a time: (topic, partition), with the key or the offset behind it.
QueueId: TypeAlias = tuple[str | int | bytes, ...]

#: (topic, partition)
Partition: TypeAlias = tuple[str, int]


class Why(Enum):
    """For what a call is ended before its time."""

    TIMEOUT = "timeout"
    STOPPED = "stopped"


class Job:
    """A record from its delivery until the broker has been told of it; at work, the first of its batch.

    Args:
        most: records it may be called with, itself included.
        since: monotonic seconds at which it came.
    """

    __slots__ = (
        "company",
        "due",
        "leaving",
        "lost",
        "most",
        "queue_id",
        "record",
        "since",
        "skip",
        "told",
        "why",
        "within",
    )

    def __init__(self, record: Record, queue_id: QueueId, most: int = 1, since: float = 0.0) -> None:
        self.record = record
        self.queue_id = queue_id
        self.most = most
        self.since = since
        #: The others of its batch, in their order.
        self.company: Sequence[Job] = ()
        #: Monotonic seconds at which its time is over, then at which it is given up.
        self.due: float | None = None
        #: It was to end early.
        self.why: Why | None = None
        #: Taken away by the broker: there is nobody to tell.
        self.lost = False
        #: Its partition goes to another member.
        self.leaving = False
        #: The broker has been told, though its call may not have ended.
        self.told = False
        #: Another group's: to be settled without a call.
        self.skip = False
        #: The context of its call, with the span: what the log says of it belongs there.
        self.within: Context | None = None

    @property
    def batch(self) -> tuple[Job, ...]:
        """Of the first of a batch: all of them."""
        return (self, *self.company)

    @property
    def given_up(self) -> bool:
        """Nobody waits for its call."""
        return self.why is not None

    def __repr__(self) -> str:
        return f"<job {self.place}>"

    @property
    def place(self) -> str:
        """Where it stands, for people; of a batch, its first record and how many they are."""
        record = self.record
        more = f" and {len(self.company)} more" if self.company else ""
        return f"{record.topic}[{record.partition}]@{record.offset}{more}"


class Begin(NamedTuple):
    """Call the handler."""

    job: Job


class Cancel(NamedTuple):
    """End the call: cancel its task; a thread is only told."""

    job: Job


class Settle(NamedTuple):
    """Tell the broker what became of a record."""

    record: Record
    verdict: Verdict


class Pause(NamedTuple):
    """Be handed nothing more."""


class Resume(NamedTuple):
    """Be handed records again: so many, or as many as there is room for."""

    limit: int | None


class Assign(NamedTuple):
    """These partitions have come: nothing of them is begun before their hook says so."""

    partitions: tuple[Partition, ...]


class Revoke(NamedTuple):
    """Nothing of this partition is at work any more, or it is gone: let it go."""

    partition: Partition
    #: When it goes all the same, in monotonic seconds; None: it is gone.
    until: float | None


class Leave(NamedTuple):
    """All is told: leave the group."""


class Warn(NamedTuple):
    """For the log.

    Attributes:
        records: that it is about.
        call: theirs; None: they had none, or it is the one that ends now.
    """

    text: str
    records: tuple[Record, ...] = ()
    call: Job | None = None


Decision: TypeAlias = Begin | Cancel | Settle | Pause | Resume | Assign | Revoke | Leave | Warn

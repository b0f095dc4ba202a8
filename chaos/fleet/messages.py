"""Defines the orders that a process of clients gets, and the notes that it sends back.

All times are seconds of the machine's monotonic clock, which the processes share.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from holdfast.chaos.fleet.shape import Shape

ORDER_SECONDS = 120.0


class Plan(msgspec.Struct, frozen=True):
    """Tells a process its part: each worker and publisher whose number leaves the remainder ``number``.

    Attributes:
        has_keys: all events carry idempotency keys, not only those that pass through an outbox.
    """

    shape: Shape
    endpoints: list[str]
    directory: str
    seed: int
    number: int
    processes: int
    has_keys: bool = False


class _Message(msgspec.Struct, frozen=True, tag=True, array_like=True):
    pass


class StartPublishers(_Message, frozen=True):
    """Connects the publishers, and has each send one event to each of its topics."""


class StartWorkers(_Message, frozen=True):
    """Starts these workers of a version, beside those of other versions."""

    numbers: list[int]
    version: int


class StopWorkers(_Message, frozen=True):
    """Stops these workers of a version, and gives their running calls ``grace`` seconds."""

    numbers: list[int]
    version: int
    grace: float


class AwaitMembers(_Message, frozen=True):
    """Waits until each worker is in all its groups."""


class AwaitPublishes(_Message, frozen=True):
    """Waits until the publishes that have begun are answered."""


class SetRate(_Message, frozen=True):
    """Sets the events a second of the whole fleet, and whether all publishers commit them to outboxes."""

    rate: float
    to_outboxes: bool = False


class SetJobs(_Message, frozen=True):
    """Begins or ends the flow of jobs. Without that flow, the remaining jobs finish at once."""

    flowing: bool


Order = StartPublishers | StartWorkers | StopWorkers | AwaitMembers | AwaitPublishes | SetRate | SetJobs


class Event(_Message, frozen=True):
    """Is the value of a record. As a note, it says that the brokers or an outbox have accepted the record.

    Attributes:
        number: rises with each event of its key. A key has one publisher and one topic.
        due: when the event was to be published, so that a late publisher adds to the event's delay.
        job_seconds: how long its call takes if it is a job, and otherwise 0.
        fails: its first attempt fails in each group.
        is_gathered: it passes through an outbox, even if its publisher usually has none.
    """

    topic: str
    key: str
    number: int
    due: float
    job_seconds: float = 0.0
    fails: bool = False
    is_gathered: bool = False


class Call(_Message, frozen=True):
    """Describes a handler's call that has ended."""

    event: Event
    group: str
    worker: str
    partition: int
    offset: int
    began: float
    ended: float
    outcome: Literal["done", "failed", "cancelled"]


class Stopping(_Message, frozen=True):
    """Says that a worker was told to stop, and when its grace ends."""

    worker: str
    deadline: float


class Lag(_Message, frozen=True):
    """Says by how many seconds a process's event loop was behind with its timers and its input."""

    at: float
    seconds: float


class Failure(_Message, frozen=True):
    """Describes an error that a client has raised."""

    at: float
    text: str


class Answer(_Message, frozen=True):
    """Says that the last order has been carried out, or was given up after ``ORDER_SECONDS``."""

    is_done: bool


Note = Event | Call | Stopping | Lag | Failure

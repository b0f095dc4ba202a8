"""Defines the services' events for telemetry. They are emitted only if a sink is given."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from holdfast.cluster.delivery.events import DeadRecord
from holdfast.common.trace_context import TraceContext


class TracedPublish(NamedTuple):
    """Records of a publish that belong to one trace, which is sampled, and where they are stored."""

    context: TraceContext
    # This is None if the records went to several partitions, or if the partition is unknown.
    partition: int | None
    offset: int  # This is the first record's offset, or -1 if it was not stored or is unknown.
    records: int


class TracedLetter(NamedTuple):
    """Describes a dead letter of a sampled trace that was taken off the list."""

    context: TraceContext
    partition: int  # This is the partition of the dead-letter topic.
    offset: int
    group: str
    origin: tuple[str, int, int]  # This holds the topic, partition and offset at which the record failed.
    redrives: int  # The record was redriven this many times before.


@dataclass(frozen=True, slots=True)
class SchemaViolated:
    """Reports that a record has violated its topic's schema."""

    topic: str
    outcome: str  # This is "refused" or "accepted".


@dataclass(frozen=True, slots=True)
class PublishHandled:
    """Reports that a Publish, or one request of a PublishStream, has been answered."""

    topic: str
    records: int
    bytes: int
    seconds: float
    reason: str  # This is the error's reason, or empty if the publish succeeded.
    log_index: int  # This is 0 after an error.
    repeats: int = 0  # This many records had already been stored under their idempotency keys.
    traced: tuple[TracedPublish, ...] = ()


@dataclass(frozen=True, slots=True)
class TransactHandled:
    """Reports that a Transact has been answered."""

    seconds: float
    reason: str  # This is the error's reason, or empty if the transaction was committed.
    traced: tuple[tuple[str, TracedPublish], ...] = ()  # Each item has its topic's name.


@dataclass(frozen=True, slots=True)
class DeadLettersTaken:
    """Reports that dead letters of a topic were taken off the list."""

    topic: str
    how: Literal["redriven", "discarded"]
    records: int
    traced: tuple[TracedLetter, ...] = ()
    #: This lists the original record of each dead letter, with the group in which it failed.
    origins: tuple[tuple[str, DeadRecord], ...] = field(default=(), compare=False)


@dataclass(frozen=True, slots=True)
class BackupSent:
    """Reports that this broker has sent a whole backup."""

    bytes: int
    seconds: float


@dataclass(frozen=True, slots=True)
class CallRefused:
    """Reports that a caller has not proved who it is, or lacks a grant."""

    reason: str


@dataclass(frozen=True, slots=True)
class ReservationEnded:
    """Reports that the capacity which a publish stream had reserved was used, or was freed unused."""

    outcome: Literal["used", "expired", "cancelled"]


@dataclass(frozen=True, slots=True)
class PublishShed:
    """Reports that a publish was refused early."""

    priority: str
    cause: Literal["load", "quota", "backlog"]
    message: str = field(default="", compare=False)  # This is the message of the error that the caller gets.

"""Defines the services' events for telemetry. They are emitted only if a sink is given."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from holdfast.cluster.delivery.events import DeadRecord
from holdfast.common.trace_context import TraceContext


class TracedPublish(NamedTuple):
    """Records of a publish that belong to one trace, which is sampled, and where they are stored."""

    context: TraceContext
    partition: int | None  # None: they went to several, or none is known
    offset: int  # of the first one; -1: not stored, or not known
    records: int


class TracedLetter(NamedTuple):
    """Describes a dead letter of a sampled trace that was taken off the list."""

    context: TraceContext
    partition: int  # of the dead-letter topic
    offset: int
    group: str
    origin: tuple[str, int, int]  # topic, partition and offset at which the group gave it up
    redrives: int  # before this one


@dataclass(frozen=True, slots=True)
class SchemaViolated:
    """Reports that a record has violated its topic's schema."""

    topic: str
    outcome: str  # "refused" or "accepted"


@dataclass(frozen=True, slots=True)
class PublishHandled:
    """Reports that a Publish, or one request of a PublishStream, has been answered."""

    topic: str
    records: int
    bytes: int
    seconds: float
    reason: str  # the error's; empty: acknowledged
    log_index: int  # 0 with an error
    repeats: int = 0  # records that were stored before under their idempotency keys
    traced: tuple[TracedPublish, ...] = ()


@dataclass(frozen=True, slots=True)
class TransactHandled:
    """Reports that a Transact has been answered."""

    seconds: float
    reason: str  # the error's; empty: committed
    traced: tuple[tuple[str, TracedPublish], ...] = ()  # with their topics


@dataclass(frozen=True, slots=True)
class DeadLettersTaken:
    """Reports that dead letters of a topic were taken off the list."""

    topic: str
    how: Literal["redriven", "discarded"]
    records: int
    traced: tuple[TracedLetter, ...] = ()
    #: The records that they were made of, each with the group that gave it up.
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
    message: str = field(default="", compare=False)  # of the error that the caller gets

"""Defines the events that a subscription passes to ``on_event``."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TypeAlias

from holdfast.errors import HoldfastError


@dataclass(frozen=True, slots=True)
class Assigned:
    """Reports the partitions that this member now has, and where delivery starts in each.

    If the group has a definition, ``fences`` maps each partition to the ``generation`` in which this member
    got it, or to 0 if partitions have no owners. If that number changes, another member owned the partition
    in between.
    """

    generation: int
    partitions: dict[tuple[str, int], int]
    fences: dict[tuple[str, int], int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class AckRefused:
    """Reports that the broker refused an acknowledgement. The subscription continues."""

    topic: str
    partition: int
    first_offset: int
    last_offset: int
    error: HoldfastError


@dataclass(frozen=True, slots=True)
class Committed:
    """Reports the group's offsets that are now durable on a majority, by (topic, partition)."""

    offsets: dict[tuple[str, int], int]


@dataclass(frozen=True, slots=True)
class Disconnected:
    """Reports a broken connection. The client reconnects, and unsettled records are redelivered."""

    error: HoldfastError


@dataclass(frozen=True, slots=True)
class Welcomed:
    """Reports that the member has joined a group that has a definition."""

    member_id: str
    note: str


@dataclass(frozen=True, slots=True)
class Revoking:
    """Reports partitions that move to other members. Finish their records in ``within`` seconds."""

    partitions: tuple[tuple[str, int], ...]
    within: float


@dataclass(frozen=True, slots=True)
class Recalled:
    """Reports that the broker wants back the records of these partitions on which no work has begun.

    The member has released those that it had buffered. If you queue records yourself, release them too.
    The partitions stay with this member.
    """

    partitions: tuple[tuple[str, int], ...]


@dataclass(frozen=True, slots=True)
class Paused:
    """Reports that delivery of a partition has paused at ``offset`` for ``reason``, or has resumed."""

    topic: str
    partition: int
    paused: bool
    reason: str
    offset: int


@dataclass(frozen=True, slots=True)
class Lost:
    """Reports that the broker took a record away from this member, and ignores its acknowledgement."""

    topic: str
    partition: int
    offset: int


@dataclass(frozen=True, slots=True)
class TopicMissing:
    """Reports that a topic of the group was deleted. The group reads it if it is created again."""

    topic: str


@dataclass(frozen=True, slots=True)
class ReplayOffered:
    """Names the replay that the group offers to handlers with ``on_replay``; an empty name: there is none.

    Attributes:
        id: tells replays of the same name apart.
        rate: records per second for all members together; 0: no limit.
    """

    name: str
    id: int
    rate: float


SubscriptionEvent: TypeAlias = (
    Assigned
    | AckRefused
    | Committed
    | Disconnected
    | Welcomed
    | Revoking
    | Recalled
    | Paused
    | Lost
    | TopicMissing
    | ReplayOffered
)

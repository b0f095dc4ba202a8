"""Defines the state machine's events for telemetry. Every replica emits them."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class TopicCreated:
    topic_id: int
    name: str
    partitions: int


@dataclass(frozen=True, slots=True)
class TopicUpdated:
    topic_id: int
    name: str


@dataclass(frozen=True, slots=True)
class TopicDeleted:
    topic_id: int
    name: str


@dataclass(frozen=True, slots=True)
class GroupCreated:
    group: str


@dataclass(frozen=True, slots=True)
class GroupDeleted:
    group: str


@dataclass(frozen=True, slots=True)
class PartitionTrimmed:
    """Reports that the whole batches below ``start_offset`` were removed."""

    topic_id: int
    partition: int
    start_offset: int


@dataclass(frozen=True, slots=True)
class BatchesRewritten:
    """Reports that records of a topic were removed, or that its batches were moved to another log entry."""

    topic: str
    removed_records: int
    written_bytes: int


@dataclass(frozen=True, slots=True)
class ProducersExpired:
    count: int


@dataclass(frozen=True, slots=True)
class OperationRefused:
    """Reports that an operation ended in an error. ``kind`` is its name in log.proto."""

    kind: str
    reason: str

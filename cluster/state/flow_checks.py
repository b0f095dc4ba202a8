"""Checks the partitions and offsets that operations on groups name."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

from holdfast.cluster.state.catalog import check_partition, partition_state, range_error
from holdfast.cluster.state.context import EntryContext
from holdfast.errors import InvalidArgumentError, LimitExceededError
from holdfast.storage import flows
from holdfast.storage.partitions import PartitionState
from holdfast.storage.topics import TopicRow
from holdfast.v1 import log_pb2


class NamedPartition(Protocol):
    """Stands for a partition that an operation names."""

    @property
    def topic_id(self) -> int: ...

    @property
    def partition(self) -> int: ...


def check_partitions(context: EntryContext, named: Collection[NamedPartition], field: str) -> list[TopicRow]:
    """Check that each partition exists and is named once, and return the topic of each.

    Raises:
        UnknownTopicError, UnknownPartitionError: a topic or a partition does not exist.
        InvalidArgumentError: a partition is named twice; ``metadata["field"]`` is ``field``.
    """
    seen: set[tuple[int, int]] = set()
    found: list[TopicRow] = []
    for each in named:
        topic = context.catalog.topic(context.w, each.topic_id)
        check_partition(topic, each.partition)
        seen.add((each.topic_id, each.partition))
        found.append(topic)
    if len(seen) != len(found):
        raise InvalidArgumentError("a partition is named twice", metadata={"field": field})
    return found


def check_position(context: EntryContext, topic: TopicRow, start: log_pb2.FlowStart) -> int:
    """Check an offset and return it, or the partition's start if the offset was trimmed meanwhile.

    Raises:
        OffsetOutOfRangeError: the offset is negative or lies past the end.
    """
    state = partition_state(context.w, topic, start.partition)
    if not 0 <= start.offset <= state.next_offset:
        raise range_error(
            f"offset {start.offset} is not within {topic.name!r} partition {start.partition}, "
            f"which goes from {state.start_offset} to {state.next_offset}",
            topic.name,
            start.partition,
            state.start_offset,
            state.next_offset,
        )
    return max(start.offset, state.start_offset)


def check_within(topic: TopicRow, partition: int, state: PartitionState, offset: int) -> None:
    """Check that an offset is not past the end of its partition.

    Raises:
        OffsetOutOfRangeError: the offset is past the end of the partition.
    """
    if offset > state.next_offset:
        raise range_error(
            f"offset {offset} is past the end of {topic.name!r} partition {partition}, "
            f"which is {state.next_offset}",
            topic.name,
            partition,
            state.start_offset,
            state.next_offset,
        )


def check_flow_room(context: EntryContext, group: str, named: Collection[NamedPartition]) -> None:
    """Check that new flow rows for these partitions stay within the cluster's limit.

    Raises:
        LimitExceededError: the number of flow rows would exceed ``max_flows``.
    """
    w, most = context.w, context.limits.max_flows
    new = sum(1 for each in named if flows.read(w, group, each.topic_id, each.partition) == flows.EMPTY)
    if new and flows.count(w) + new > most:
        raise too_many(f"groups have a state in {flows.count(w)} partitions", most)


def too_many(what: str, most: int) -> LimitExceededError:
    return LimitExceededError(f"{what}; the limit is {most}", metadata={"limit": str(most)})


def too_large(found: int, what: str, limit: int) -> InvalidArgumentError:
    """Build the error for an operation that holds too many items."""
    return InvalidArgumentError(
        f"{found} {what} in one operation; {limit} are allowed",
        metadata={"field": "flows", "limit": str(limit)},
    )

"""Caches the topic rows and partition states that every append needs."""

from __future__ import annotations

from holdfast.errors import OffsetOutOfRangeError, UnknownPartitionError, UnknownTopicError
from holdfast.storage import partitions, producers, topics
from holdfast.storage.damage import inconsistent
from holdfast.storage.partitions import PartitionState
from holdfast.storage.port import Reader
from holdfast.storage.producers import ProducerRow
from holdfast.storage.topics import TopicRow

#: The maximum number of cached rows, one per producer and partition. A full cache is emptied.
_MAX_PRODUCERS = 8192


class Catalog:
    """Caches the topic, partition and producer rows of the open transaction.

    The cache is no larger than the tables, which are bounded. Call ``forget`` after writing a topic's row,
    and ``clear`` after aborting the transaction.

    Attributes:
        states: partition states by (topic id, partition). Appends keep them current; any other code that
            writes a partition's row must invalidate them.
        producers: producer rows by (topic id, partition, producer id), under the same rule.
    """

    def __init__(self) -> None:
        self._rows: dict[int, TopicRow] = {}
        self.states: dict[tuple[int, int], PartitionState] = {}
        self.producers: dict[tuple[int, int, int], ProducerRow] = {}

    def topic(self, r: Reader, topic_id: int) -> TopicRow:
        """Return the topic with this id.

        Raises:
            UnknownTopicError: the topic never existed, or was deleted.
        """
        row = self._rows.get(topic_id)
        if row is None:
            row = topics.read(r, topic_id)
            if row is None:
                raise UnknownTopicError(
                    f"no topic of id {topic_id}: it was deleted", metadata={"topic_id": str(topic_id)}
                )
            self._rows[topic_id] = row
        return row

    def producer(self, r: Reader, topic_id: int, partition: int, producer_id: int) -> ProducerRow | None:
        """Return a producer's row, or None if the partition does not know the producer."""
        known = self.producers.get((topic_id, partition, producer_id))
        return known or producers.read(r, topic_id, partition, producer_id)

    def remember_producer(self, topic_id: int, partition: int, producer_id: int, row: ProducerRow) -> None:
        """Cache a producer's row that an append has written."""
        if len(self.producers) >= _MAX_PRODUCERS:
            self.producers.clear()
        self.producers[topic_id, partition, producer_id] = row

    def forget(self, topic_id: int) -> None:
        self._rows.pop(topic_id, None)

    def clear(self) -> None:
        self._rows.clear()
        self.states.clear()
        self.producers.clear()


def check_partition(topic: TopicRow, partition: int) -> None:
    """Check that a topic has this partition.

    Raises:
        UnknownPartitionError: the topic has fewer partitions.
    """
    if partition >= topic.partitions:
        raise no_such_partition(topic, partition)


def no_such_partition(topic: TopicRow, partition: int) -> UnknownPartitionError:
    return UnknownPartitionError(
        f"topic {topic.name!r} has partitions 0 to {topic.partitions - 1}, not {partition}",
        metadata={"topic": topic.name, "partitions": str(topic.partitions)},
    )


def partition_state(r: Reader, topic: TopicRow, partition: int) -> PartitionState:
    """Return the state of an existing partition.

    Raises:
        StorageError: its row is missing: the store is damaged.
    """
    state = partitions.read_state(r, topic.id, partition)
    if state is None:
        raise inconsistent(f"partition {partition} of topic {topic.name!r} has no state")
    return state


def range_error(
    message: str, topic: str, partition: int, start: int, end: int, *, offset: int | None = None
) -> OffsetOutOfRangeError:
    """Build the error for a position outside a partition, with the metadata that clients read."""
    facts = {
        "topic": topic,
        "partition": partition,
        "offset": offset,
        "start_offset": start,
        "end_offset": end,
    }
    return OffsetOutOfRangeError(
        message, metadata={name: str(fact) for name, fact in facts.items() if fact is not None}
    )

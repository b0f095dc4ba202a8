"""Turns the start and the end of a named replay into offsets of each partition."""

from __future__ import annotations

from holdfast.cluster.delivery.log.group_rows import read_topics
from holdfast.cluster.delivery.log.lookups import Lookups
from holdfast.cluster.delivery.log.reading import PartitionRef
from holdfast.cluster.delivery.log.windows import Window, invalid
from holdfast.cluster.group_definition import Definition, fits_pattern
from holdfast.cluster.state.catalog import range_error
from holdfast.errors import OffsetOutOfRangeError
from holdfast.storage import partitions
from holdfast.storage.partitions import PartitionState
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow
from holdfast.v1 import log_pb2
from holdfast.v1.replays_pb2 import ReplayDefinition

#: At most this many index rows of a topic are searched for records whose event time is out of order.
_SEARCHED_ROWS = 16_384


def choose_topics(reader: Reader, asked: ReplayDefinition, group: Definition) -> list[TopicRow]:
    """Return the topics of a group that a replay covers.

    Raises:
        InvalidArgumentError: the group does not read a named topic, or offsets are given for several topics.
        UnknownTopicError: none of the group's topics exists.
    """
    read = list(read_topics(reader, group).values())
    for wanted in asked.topics:
        if not any(fits_pattern(topic.name, wanted) for topic in read):
            raise invalid("topics", f"group {asked.group!r} reads no topic {wanted!r}")
    chosen = [t for t in read if not asked.topics or any(fits_pattern(t.name, p) for p in asked.topics)]
    for field, position in (("start", asked.start), ("end", asked.end)):
        if len(chosen) > 1 and position.WhichOneof("position") in ("offset", "offsets"):
            raise invalid(field, "offsets need a single topic; name one, or give a time or a cut")
        for topic in chosen:
            if any(number >= topic.partitions for number in position.offsets.offsets):
                raise invalid(field, f"topic {topic.name!r} has partitions 0 to {topic.partitions - 1}")
    return chosen


def window_of(
    reader: Reader,
    asked: ReplayDefinition,
    topic: TopicRow,
    now_us: int,
    lookups: Lookups[int, tuple[int, int]],
) -> log_pb2.ReplayWindow:
    """Return the offsets between which a replay reads each partition of a topic.

    Args:
        lookups: the same object for each attempt.

    Raises:
        OffsetOutOfRangeError: retention has removed records from the start on, or an offset does not exist.
        InvalidArgumentError: the end lies before the start, or a cut belongs to another history.
    """
    window = Window.of(asked, now_us)
    states = {number: state for _, number, state in partitions.scan_states(reader, topic.id)}

    def offsets(number: int) -> tuple[int, int]:
        ref, state = PartitionRef(topic.name, topic.id, number), states[number]
        start = end = state.next_offset
        if not asked.start.HasField("offsets") or number in asked.start.offsets.offsets:
            start = window.position(reader, ref, state)
            end = window.stored_stop(reader, ref, state, _SEARCHED_ROWS // topic.partitions)
        if window.missed and asked.start.HasField("time_us"):
            raise _start_removed(ref, state)
        # Refuse a reversed window only if it was given in offsets. A window of times can be merely empty in
        # this partition.
        if end < start and window.times is None:
            raise invalid(
                "end", f"the end, offset {end}, lies before the start, offset {start}, in {ref.topic!r}"
            )
        return start, max(start, end)

    found = log_pb2.ReplayWindow(topic_id=topic.id)
    for start, end in lookups.run(list(states), offsets):
        found.starts.append(start)
        found.ends.append(end)
    return found


def _start_removed(ref: PartitionRef, state: PartitionState) -> OffsetOutOfRangeError:
    return range_error(
        f"retention has removed records of topic {ref.topic!r} partition {ref.partition} from the start time "
        'on; choose a later start, or "earliest"',
        ref.topic,
        ref.partition,
        state.start_offset,
        state.next_offset,
    )

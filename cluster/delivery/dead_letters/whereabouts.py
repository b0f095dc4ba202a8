"""Works out from stored rows what became of one record in a group.

A group stores that a record is settled, and not how. Its dead letter and its redriven copy are searched for.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from holdfast.cluster.delivery.dead_letters import record_format
from holdfast.cluster.delivery.dead_letters.record_format import Plain
from holdfast.cluster.delivery.dead_letters.redrive import Found
from holdfast.cluster.delivery.dead_letters.search import Search
from holdfast.cluster.group_definition import Definition
from holdfast.cluster.state.group_view import definition_of, stored
from holdfast.conditions import Condition, EvaluationError, Subject
from holdfast.conditions.budget import Evaluator
from holdfast.headers import REDRIVE_GROUP, REDRIVE_PREVIOUS
from holdfast.records import decode_batch
from holdfast.storage import acks, flow_keys, groups, partitions, retries, topics
from holdfast.storage.bits import CHUNK_BITS
from holdfast.storage.port import Reader
from holdfast.storage.retries import RetryRow
from holdfast.storage.topics import TopicRow
from holdfast.v1 import groups_pb2


class Place(NamedTuple):
    """Names a record by topic, partition and offset."""

    topic: TopicRow
    partition: int
    offset: int


class StoredRecord(NamedTuple):
    """Holds a record, its place and the time of its append."""

    place: Place
    append_time_us: int
    record: Plain


class Whereabouts(NamedTuple):
    """Holds what the rows of one group say about a record.

    Attributes:
        retry: the record failed, and waits or is parked.
        dead_topic: where the dead letter of a settled record would be.
        created_us: when the group was made.
        caveat: why a settled record without a dead letter may not have been handled.
    """

    settled: bool
    retry: RetryRow | None = None
    dead_topic: TopicRow | None = None
    created_us: int = 0
    caveat: groups_pb2.RecordCaveat = groups_pb2.RECORD_CAVEAT_UNSPECIFIED


def read_record(reader: Reader, place: Place) -> StoredRecord | None:
    """Read a record; None: retention, compaction or an erase has removed it.

    Raises:
        DamagedRowError: its batch is damaged on this node.
    """
    row = partitions.index_at(reader, place.topic.id, place.partition, place.offset)
    if row is None or row.is_removed(place.offset):
        return None
    batch = decode_batch(partitions.read_batch(reader, row))
    return StoredRecord(
        place, row.append_time_us, record_format.column(batch, place.offset - row.base_offset)
    )


def find(
    reader: Reader, group: str, place: Place, record: StoredRecord | None, evaluator: Evaluator
) -> Whereabouts | None:
    """Read the state of a record in a group; None: the group does not read its partition.

    Args:
        record: None: retention, compaction or an erase has removed it.

    Raises:
        UnfinishedError: the group's filter needs more turns.
    """
    row = groups.read(reader, group)
    if row is None:
        return None
    definition = definition_of(row) or Definition()
    floor = groups.committed(reader, group, place.topic.id, place.partition)
    if floor is None:
        return Whereabouts(settled=False) if definition.reads(place.topic.name) else None
    flow = flow_keys.flow_key(group, place.topic.id, place.partition)
    chunk, bit = divmod(place.offset, CHUNK_BITS)
    if place.offset >= floor and not acks.read(reader, flow, chunk) >> bit & 1:
        return Whereabouts(settled=False, retry=retries.read(reader, flow, place.offset))
    dead = topics.find(reader, definition.dead_letter_topic) if definition.dead_letter_topic else None
    created_us = stored(row).created_at_us
    caveat = groups_pb2.RECORD_CAVEAT_UNSPECIFIED
    if record is None:
        caveat = groups_pb2.RECORD_CAVEAT_RECORD_REMOVED
    elif _is_filtered(definition, record, evaluator):
        caveat = groups_pb2.RECORD_CAVEAT_FILTERED
    elif dict(record.record.headers).get(REDRIVE_GROUP, group.encode()) != group.encode():
        caveat = groups_pb2.RECORD_CAVEAT_FOR_ANOTHER_GROUP
    elif _is_before_start(reader, definition, created_us, record):
        caveat = groups_pb2.RECORD_CAVEAT_BEFORE_START
    elif definition.dead_letter_topic and _lacks_letters(reader, dead, record, created_us):
        caveat = groups_pb2.RECORD_CAVEAT_DEAD_LETTERS_REMOVED
    return Whereabouts(settled=True, dead_topic=dead, created_us=created_us, caveat=caveat)


def letter_searches(dead: TopicRow, place: Place, record: StoredRecord | None) -> list[Search]:
    """Make the searches for the dead letters of a record, of all groups that share a dead-letter topic."""
    origin = place.topic.name, place.partition, place.offset

    def matches(candidate: Plain) -> bool:
        death = record_format.read(candidate).death
        return (death.topic, death.partition, death.offset) == origin

    if record is None:  # its key and its time are not known
        since_us = place.topic.created_at_us
        numbers = range(dead.partitions)
        return [Search(dead.id, number, matches, since_us=since_us, timestamp_us=None) for number in numbers]
    number = record_format.partition_of(record.record, place.partition, dead.partitions)
    timestamp_us = record.record.timestamp_us
    return [Search(dead.id, number, matches, since_us=record.append_time_us, timestamp_us=timestamp_us)]


def copy_search(place: Place, dead: Found) -> Search:
    """Make the search for the copy that a redrive of a dead letter appends to the record's own topic."""
    copy = record_format.redriven(dead.letter, for_group=True)
    number = record_format.partition_of(copy, place.partition, place.topic.partitions)
    # Releases up to 0.3 wrote the same copy without this header.
    older = replace(copy, headers=tuple(pair for pair in copy.headers if pair[0] != REDRIVE_PREVIOUS))
    return Search(
        place.topic.id,
        number,
        (copy, older).__contains__,
        since_us=dead.dead_us,
        timestamp_us=copy.timestamp_us,
    )


def _is_filtered(definition: Definition, stored: StoredRecord, evaluator: Evaluator) -> bool:
    if not definition.where:
        return False
    record = stored.record
    subject = Subject(stored.place.topic.name, record.key, record.value, record.headers, record.timestamp_us)
    try:
        return not evaluator.evaluate(Condition(definition.where), subject)
    except EvaluationError:
        return True


def _is_before_start(reader: Reader, definition: Definition, created_us: int, record: StoredRecord) -> bool:
    if definition.start_cut is not None:
        place = record.place
        row = partitions.index_at(reader, place.topic.id, place.partition, place.offset)
        return row is not None and row.appended_at <= definition.start_cut[1]
    if record.append_time_us >= created_us:
        return False
    if definition.start_us is None:
        return definition.start_latest
    return record.record.timestamp_us < definition.start_us


def _lacks_letters(reader: Reader, dead: TopicRow | None, record: StoredRecord, created_us: int) -> bool:
    """Tell whether dead letters may be gone that a group made after it could first have had a record."""
    since_us = max(record.append_time_us, created_us)
    if dead is None or dead.created_at_us > since_us:
        return True
    number = record_format.partition_of(record.record, record.place.partition, dead.partitions)
    state = partitions.read_state(reader, dead.id, number)
    if state is None or not state.start_offset or state.last_append_us < since_us:
        return False
    return partitions.offset_at_time(reader, dead.id, number, since_us, "append") == state.start_offset

"""Finds a group's position in a partition, also where the group has not started yet."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from msgspec.structs import replace

from holdfast.cluster.configuration import applied_configuration
from holdfast.cluster.group_definition import Definition
from holdfast.cluster.state.group_view import definition_in, stored
from holdfast.common.group_position import GroupPosition
from holdfast.storage import groups, partitions, topics
from holdfast.storage.groups import GroupRow
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow


def topics_of(reader: Reader, group: str, definition: Definition | None) -> list[TopicRow]:
    """Return the existing topics that a definition reads, or in which a group has offsets, by id."""
    placed = {each.topic_id for each in groups.offsets(reader, group)}
    if definition is not None and definition.patterns:
        return [each for each in topics.scan(reader) if each.id in placed or definition.reads(each.name)]
    named = (topics.find(reader, name) for name in (definition.topics if definition else ()))
    ids = placed | {topic.id for topic in named if topic is not None}
    return [topic for topic_id in sorted(ids) if (topic := topics.read(reader, topic_id)) is not None]


def position_in(
    reader: Reader, group: str, chosen: Iterable[TopicRow], start_of: Callable[..., int]
) -> GroupPosition:
    """Return a group's position in some topics. Where the group has not begun, that is its start."""
    explicit, late = reading_rules((groups.read(reader, group) or GroupRow()).definition)
    found = {}
    for topic in chosen:
        floors = {each.partition: each.offset for each in groups.offsets(reader, group, topic.id)}
        offsets = []
        for _, number, state in partitions.scan_states(reader, topic.id):
            floor = floors.get(number)
            if floor is None and explicit is not None:
                floor = start_of(reader, explicit, topic, number, late=late)
            offsets.append(max(floor or 0, state.start_offset))
        found[topic.name] = (topic.id, tuple(offsets))
    return GroupPosition(applied_configuration(reader).history.hex(), found)


def floors_of(
    reader: Reader,
    group: str,
    row: GroupRow,
    topic: TopicRow,
    numbers: Iterable[int],
    start_of: Callable[..., int],
) -> Iterator[tuple[int, int]]:
    """Yield those of a topic's partitions that a group reads, each with the group's floor or its start."""
    definition, late = reading_rules(row.definition)
    if definition is None:
        reads = next(groups.offsets(reader, group, topic.id), None) is not None
    else:
        reads = definition.reads(topic.name)
    for partition in numbers if reads else ():
        floor = groups.committed(reader, group, topic.id, partition)
        if floor is None and definition is not None:
            floor = start_of(reader, definition, topic, partition, late=late)
        if floor is not None:
            yield partition, floor


def indexed_start(
    reader: Reader, definition: Definition, topic: TopicRow, partition: int, *, late: bool
) -> int:
    """Return the offset at which a group starts in a partition where it has no position.

    For a time, this is the start of a batch, because the state machine must not decode stored records.

    Args:
        late: the group found the topic after it had started, and so reads it from the first record.
    """
    state = partitions.read_state(reader, topic.id, partition)
    if state is None:
        return 0
    if definition.start_cut is not None and not late:
        return partitions.offset_after(reader, topic.id, partition, state, definition.start_cut[1])
    if late or not (definition.start_latest or definition.start_us is not None):
        return state.start_offset
    if definition.start_us is None:
        return state.next_offset
    found = partitions.offset_at_time(
        reader, topic.id, partition, definition.start_us, definition.start_basis
    )
    return min(max(found, state.start_offset), state.next_offset)


def reading_rules(stored_definition: bytes) -> tuple[Definition | None, bool]:
    """Return a group's explicit definition or None, and whether it reads new topics from their start."""
    about = stored(GroupRow(definition=stored_definition))
    definition = definition_in(about)
    if about.implicit or definition is None:
        return None, bool(about.topics_seen)
    return with_fixed_start(definition, about.created_after), bool(about.topics_seen)


def with_fixed_start(definition: Definition, created_after: int) -> Definition:
    """Return a definition whose start "latest" is replaced by the cut at which its group was created.

    For example, entry 900 creates a group at "latest", and its first member joins at entry 950. The group
    then starts at the cut 899, so it gets the records in between, also those of a topic that is new by then.
    A group from before feature level 11 has no such cut, and starts at its first join.
    """
    if not (definition.start_latest and created_after):
        return definition
    return replace(definition, start_latest=False, start_cut=(b"", created_after))


def has_fixed_start(reader: Reader, group: str) -> bool:
    """Tell whether a group starts at the cut of its creation."""
    return _is_fixed(groups.read(reader, group) or GroupRow())


def fixed_start(reader: Reader, group: str, topic: TopicRow, partition: int) -> int:
    """Return the start in a partition of a group that was created at "latest"; 0 for any other group."""
    row = groups.read(reader, group) or GroupRow()
    definition, late = reading_rules(row.definition)
    if definition is None or not _is_fixed(row):
        return 0
    return indexed_start(reader, definition, topic, partition, late=late)


def _is_fixed(row: GroupRow) -> bool:
    about = stored(row)
    return about.created_after > 0 and about.definition.start.latest

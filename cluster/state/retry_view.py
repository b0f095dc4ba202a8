"""Lists, page by page, the records of a group that wait for another attempt or are parked."""

from __future__ import annotations

from typing import NamedTuple

from holdfast.common.places import PlaceById
from holdfast.storage import groups, partitions, retries, topics, views
from holdfast.storage.partitions import PartitionState
from holdfast.storage.port import Reader
from holdfast.storage.retries import RetryRow, State

#: The maximum number of rows examined for one page. A page that is filtered to parked records can therefore
#: be short.
MAX_ROWS = 10_000

_PARKED = (State.PARKED, State.PARKED_FOR_GOOD)
_LAST_PARTITION = (1 << 32) - 1
_LAST_OFFSET = (1 << 64) - 1


class Waiting(NamedTuple):
    """Holds one record that waits for another attempt or is parked."""

    topic: str
    place: PlaceById
    row: RetryRow

    @property
    def parked(self) -> bool:
        return self.row.state in _PARKED


class Page(NamedTuple):
    """Holds one page of records, ordered by their places."""

    found: list[Waiting]
    #: The next page begins after this place, which is always in an existing topic. It is None on the last
    #: page.
    after: PlaceById | None


def waiting(
    reader: Reader,
    group: str,
    *,
    after: PlaceById | None = None,
    limit: int,
    parked_only: bool = False,
    max_rows: int = MAX_ROWS,
) -> Page:
    """Return up to ``limit`` waiting records that follow ``after``.

    Records below the committed offset, trimmed or removed records and records of deleted topics are left out.
    A later step deletes their rows.
    """
    found: list[Waiting] = []
    flows: dict[tuple[int, int], tuple[int, PartitionState | None]] = {}
    names: dict[int, str] = {}
    looked = 0
    begin = last = after
    while True:
        for topic_id, partition, offset, row in retries.scan_group(reader, group, begin):
            if looked == max_rows or len(found) == limit:
                return Page(found, last)
            if topic_id not in names:
                topic = topics.read(reader, topic_id)
                if topic is None:
                    begin = (topic_id, _LAST_PARTITION, _LAST_OFFSET)
                    break
                names[topic_id] = topic.name
            looked += 1
            last = (topic_id, partition, offset)
            flow = (topic_id, partition)
            if flow not in flows:
                flows[flow] = _floor_and_state(reader, group, *flow)
            each, (floor, state) = Waiting(names[topic_id], last, row), flows[flow]
            if offset >= floor and (each.parked or not parked_only) and not is_removed(reader, last, state):
                found.append(each)
        else:
            return Page(found, None)


def is_removed(reader: Reader, place: PlaceById, state: PartitionState | None) -> bool:
    """Tell whether compaction, an erase or a withdrawal has removed a failed record.

    Its row stays until a member of the group fetches, but the record waits for nothing. An archived record
    counts as present, because this must not start a download.
    """
    if state is None or place[2] >= state.rewrites.removed_below:
        return False
    return not partitions.has_record(views.raising_outline(reader), *place)


def _floor_and_state(
    reader: Reader, group: str, topic_id: int, partition: int
) -> tuple[int, PartitionState | None]:
    """Return the offset below which all records are settled or trimmed, and the partition's state."""
    state = partitions.read_state(reader, topic_id, partition)
    start = 0 if state is None else state.start_offset
    return max(groups.committed(reader, group, topic_id, partition) or 0, start), state

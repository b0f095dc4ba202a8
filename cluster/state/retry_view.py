"""Lists, page by page, the records of a group that wait for another attempt or are parked."""

from __future__ import annotations

from typing import NamedTuple

from holdfast.storage import groups, partitions, retries, topics
from holdfast.storage.port import Reader
from holdfast.storage.retries import RetryRow, State

#: The maximum number of rows examined for one page. A page that is filtered to parked records can therefore
#: be short.
MAX_ROWS = 10_000

#: This holds a topic id, a partition and an offset.
RecordPlace = tuple[int, int, int]

_PARKED = (State.PARKED, State.PARKED_FOR_GOOD)
_LAST_PARTITION = (1 << 32) - 1
_LAST_OFFSET = (1 << 64) - 1


class Waiting(NamedTuple):
    """Holds one record that waits for another attempt or is parked."""

    topic: str
    place: RecordPlace
    row: RetryRow

    @property
    def parked(self) -> bool:
        return self.row.state in _PARKED


class Page(NamedTuple):
    """Holds one page of records, ordered by their places."""

    found: list[Waiting]
    #: The next page begins after this place, which is always in an existing topic. It is None on the last
    #: page.
    after: RecordPlace | None


def waiting(
    reader: Reader,
    group: str,
    *,
    after: RecordPlace | None = None,
    limit: int,
    parked_only: bool = False,
    max_rows: int = MAX_ROWS,
) -> Page:
    """Return up to ``limit`` waiting records that follow ``after``.

    Records below the committed offset, trimmed records and records of deleted topics are left out. A later
    step deletes their rows.
    """
    found: list[Waiting] = []
    floors: dict[tuple[int, int], int] = {}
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
            if flow not in floors:
                floors[flow] = _floor(reader, group, *flow)
            each = Waiting(names[topic_id], last, row)
            if offset >= floors[flow] and (each.parked or not parked_only):
                found.append(each)
        else:
            return Page(found, None)


def _floor(reader: Reader, group: str, topic_id: int, partition: int) -> int:
    """Return the offset below which all records are settled or trimmed."""
    state = partitions.read_state(reader, topic_id, partition)
    start = 0 if state is None else state.start_offset
    return max(groups.committed(reader, group, topic_id, partition) or 0, start)

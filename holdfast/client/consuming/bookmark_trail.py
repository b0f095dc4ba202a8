"""Remembers how a merged replay has moved, so that each record can give its bookmark later."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from holdfast.client.model.bookmark import Bookmark, BookmarkAfter

#: The name and the id of a topic, and the number of a partition.
PartitionKey = tuple[str, int, int]
_Move = tuple[PartitionKey, int]


class BookmarkTrail:
    """Keeps a list of moves that only grows, so a batch refers to a prefix of it and copies no offsets."""

    def __init__(self, empty: Bookmark) -> None:
        self._empty = empty
        self._offsets: dict[PartitionKey, int] = {}
        self._moves: list[_Move] = []

    def move(self, partition: PartitionKey, next_offset: int) -> None:
        """Note the next offset of a partition."""
        if len(self._moves) > 2 * len(self._offsets):
            # Start a new list instead of changing the old one, which earlier batches still use.
            self._moves = list(self._offsets.items())
        self._offsets[partition] = next_offset
        self._moves.append((partition, next_offset))

    def within(self, history: str, partition: PartitionKey) -> BookmarkAfter:
        """Return the bookmarks of the batch that comes next, from a broker of ``history``."""
        if history != self._empty.history:
            self._empty = replace(self._empty, history=history)
        return partial(_bookmark, self._empty, self._moves, len(self._moves), partition)


def _bookmark(
    empty: Bookmark, moves: list[_Move], count: int, partition: PartitionKey, offset: int
) -> Bookmark:
    by_topic: dict[tuple[str, int], list[int]] = {}
    for (name, topic_id, _), at in sorted({**dict(moves[:count]), partition: offset + 1}.items()):
        by_topic.setdefault((name, topic_id), []).append(at)
    return replace(empty, topics={name: (topic_id, tuple(at)) for (name, topic_id), at in by_topic.items()})

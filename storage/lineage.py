"""Stores from which topics each topic has received copies, and whether it has received dead letters.

The rows outlive the routes and groups that made the copies, and are deleted with the receiving topic. Sources
are stored by name, because copies also outlive their source.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable

from holdfast.storage import topics
from holdfast.storage.port import Reader, Table, Writer
from holdfast.storage.topics import TopicRow

# The rows share the table of erasures, and have empty values.
_SOURCE = b"c"  # The receiving topic's id and the source's name follow.
_LETTERS, _AFTER_LETTERS = b"l", b"m"  # The receiving topic's id follows.
_FULL, _AFTER_FULL = b"a", b"b"  # The id of a topic that has the source ANY_TOPIC follows.
_KEY = struct.Struct(">cI")

#: A topic with more sources than this gets the source ``ANY_TOPIC``. Every erasure then reports that this
#: topic may hold copies of the erased records.
MAX_SOURCES = 256
ANY_TOPIC = "*"


def add_sources(w: Writer, topic_id: int, names: Iterable[str]) -> None:
    """Note that a topic has received copies from the named topics."""
    new = sorted({name for name in names if not _has_source(w, topic_id, name)})
    if new and not _has_source(w, topic_id, ANY_TOPIC):
        for name in new if len(sources(w, topic_id)) + len(new) <= MAX_SOURCES else [ANY_TOPIC]:
            w.put(Table.ERASURES, _source_key(topic_id, name), b"")
            if name == ANY_TOPIC:
                w.put(Table.ERASURES, _KEY.pack(_FULL, topic_id), b"")


def sources(r: Reader, topic_id: int) -> list[str]:
    """List the names of the topics from which a topic has received copies."""
    keys = r.scan_keys(Table.ERASURES, _source_key(topic_id, ""), _source_key(topic_id + 1, ""))
    return [key[_KEY.size :].decode() for key in keys]


def count_full(r: Reader) -> int:
    """Count the topics that have had more than ``MAX_SOURCES`` sources."""
    return sum(1 for _ in r.scan_keys(Table.ERASURES, _FULL, _AFTER_FULL))


def note_dead_letters(w: Writer, topic_id: int) -> None:
    """Note that a topic has received dead letters."""
    key = _KEY.pack(_LETTERS, topic_id)
    if w.get(Table.ERASURES, key) is None:
        w.put(Table.ERASURES, key, b"")


def with_dead_letters(r: Reader) -> list[int]:
    """List the ids of the topics that have received dead letters."""
    return [_KEY.unpack(key)[1] for key in r.scan_keys(Table.ERASURES, _LETTERS, _AFTER_LETTERS)]


def remove(w: Writer, topic: TopicRow) -> None:
    """Delete the rows of a deleted topic. The topics that it was copied to inherit its sources."""
    inherited = sources(w, topic.id)
    if not inherited:
        return
    for other in list(topics.scan(w)):
        if _has_source(w, other.id, topic.name):
            add_sources(w, other.id, inherited)
    for name in inherited:
        w.delete(Table.ERASURES, _source_key(topic.id, name))
    w.delete(Table.ERASURES, _KEY.pack(_LETTERS, topic.id))
    w.delete(Table.ERASURES, _KEY.pack(_FULL, topic.id))


def _has_source(r: Reader, topic_id: int, name: str) -> bool:
    return r.get(Table.ERASURES, _source_key(topic_id, name)) is not None


def _source_key(topic_id: int, name: str) -> bytes:
    return _KEY.pack(_SOURCE, topic_id) + name.encode()

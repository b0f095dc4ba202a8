"""Decides which readers get a redriven copy, for groups, named replays, routes, tables and compaction.

A redrive appends a copy of a dead letter, and addresses it to the group in which the record failed. For
every other reader the original stands for the event, so that reader skips the copy. Compaction ignores the
copy too, and therefore never removes a record because of it.

A copy that was redriven into a topic that its group does not read has no addressee. It is an ordinary record
of that topic. So is a record that a handler publishes to another topic with the headers of a copy.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import TYPE_CHECKING

from holdfast.headers import (
    DEAD_TOPIC,
    REDRIVE,
    REDRIVE_APPEND_US,
    REDRIVE_COUNT,
    REDRIVE_GROUP,
    REDRIVE_KEEPS_KEY,
    REDRIVE_OFFSET,
    REDRIVE_PARTITION,
    REDRIVE_TARGET,
    REDRIVE_TOPIC,
    Headers,
)

if TYPE_CHECKING:
    from holdfast.records import DecodedBatch

#: If an uncompressed batch does not contain these bytes, it holds no redriven copy.
MARK = REDRIVE.encode()

#: One replay looks for at most this many offsets, such as those of the originals of a batch's copies.
MAX_WANTED = 10_000


def is_for(
    reader: str | None, topic: str, headers: Headers, *, rereads: bool = False, compacted: bool = False
) -> bool:
    """Tell whether a reader gets the record with these headers.

    Args:
        reader: the name of a group, or None for a reader to which nothing is addressed.
        rereads: the reader also gets the record that failed, because of a seek or a named replay.
        compacted: compaction may have removed the record that failed.
    """
    group = addressee(topic, headers)
    if group is None:
        return True
    # A copy without `REDRIVE_KEEPS_KEY` follows the rules of release 0.4, which let compaction remove the
    # original. The copy might then be the only record of its key, so every reader gets it.
    if compacted and REDRIVE_KEEPS_KEY not in dict(headers):
        return True
    return group == reader and not rereads


def addressee(topic: str, headers: Headers) -> str | None:
    """Return the group that a copy is addressed to, or None for any other record."""
    group = _of_copy(topic, headers, REDRIVE_GROUP)
    return None if group is None else group.decode(errors="replace")


def is_copy(topic: str, headers: Headers) -> bool:
    """Tell whether a redrive published a record, with or without an addressee."""
    return _of_copy(topic, headers, REDRIVE_COUNT) is not None


def origin(topic: str, headers: Headers) -> tuple[str, int, int, int] | None:
    """Return the topic, partition, offset and append time of a copy's original; None for other records."""
    first_topic = _of_copy(topic, headers, REDRIVE_TOPIC)
    if first_topic is None:
        return None
    found = dict(headers)
    try:
        return (
            first_topic.decode(),
            int(found[REDRIVE_PARTITION]),
            int(found[REDRIVE_OFFSET]),
            int(found[REDRIVE_APPEND_US]),
        )
    except KeyError, ValueError:
        return None


def may_have_copies(batch: DecodedBatch) -> bool:
    """Tell whether a batch may hold copies, without decoding its headers."""
    column = batch.header_column
    return column is not None and MARK in b"".join(column.bodies)


def superseding_keys(topic: str, batch: DecodedBatch) -> list[bytes]:
    """Return a batch's keys for compaction, with an empty key for each copy that is addressed to a group."""
    if not may_have_copies(batch):
        return batch.keys
    return [
        key if is_for(None, topic, headers) else b""
        for key, headers in zip(batch.keys, batch.headers, strict=True)
    ]


def is_repeated_as_letter(
    topic: str, headers: Headers, named: Container[str], reads: Callable[[str], bool]
) -> bool:
    """Tell whether a record is a dead letter that repeats a record which the reader also gets.

    That happens if a pattern of the reader matches both the dead-letter topic and the original topic. A
    reader that names the dead-letter topic wants the dead letters, so they are no repeats for it.

    Args:
        named: the topics that the reader names.
        reads: tells whether the reader reads a topic, by its name or by a pattern.
    """
    origin = None if topic in named else dict(headers).get(DEAD_TOPIC)
    return origin is not None and reads(origin.decode(errors="replace"))


def imported_into(topic: str, source: str, headers: Headers) -> tuple[tuple[str, bytes], ...]:
    """Return an imported record's headers, with the redrive's target changed from ``source`` to ``topic``."""
    old, new = (REDRIVE_TARGET, source.encode()), (REDRIVE_TARGET, topic.encode())
    return tuple([new if pair == old else pair for pair in headers])


def _of_copy(topic: str, headers: Headers, name: str) -> bytes | None:
    found = dict(headers)
    if REDRIVE_TARGET in found and found[REDRIVE_TARGET] != topic.encode():
        return None
    # A dead letter keeps the headers of an earlier redrive, but it does not count as a redriven copy.
    return None if DEAD_TOPIC in found else found.get(name)

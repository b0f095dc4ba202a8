"""Decides into which partitions `holdfast import` publishes, before it publishes the first record.

A key belongs to a partition that depends on the number of partitions. If an import into another number kept
the exported partitions, a key's later records would go elsewhere, and their order would be lost.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import BinaryIO

from holdfast.cli.events import Event
from holdfast.cli.exports import from_export
from holdfast.cli.options import PartitionBy
from holdfast.cli.output import note
from holdfast.cli.sources import Source
from holdfast.errors import FailedPreconditionError, InvalidArgumentError
from holdfast.records import partition_for


def placed_events(
    stream: BinaryIO, source: Source, topic: str, partitions: int, wanted: PartitionBy | None
) -> Iterator[Event]:
    """Yield the exported records, each with its partition in the topic that imports them.

    Args:
        partitions: how many the topic has.
        wanted: None: by key if the export says that its topic had another number of partitions.

    Raises:
        FailedPreconditionError: an exported partition is to be kept, and the topic lacks it. A file is
            checked before the first record is yielded; a pipe cannot be read twice.
    """
    placement = _Placement(topic, partitions, wanted)
    if wanted is not PartitionBy.KEY and source.total is not None:
        start = stream.tell()
        placement.check(from_export(stream, source.name))
        stream.seek(start)
    yield from map(placement.place, from_export(stream, source.name, source.advance))


class _Placement:
    """Gives exported records their partitions, and says once on standard error what is unusual."""

    def __init__(self, topic: str, partitions: int, wanted: PartitionBy | None) -> None:
        self._topic = topic
        self._partitions = partitions
        self._wanted = wanted
        self._noted = False

    def check(self, events: Iterable[Event]) -> None:
        """Read ahead through an export that may name a partition that the topic lacks."""
        # The import itself reports a malformed line, after it has published the records before that line.
        with suppress(InvalidArgumentError):
            for event in events:
                if self._by_key(event) or 0 < event.exported_partitions <= self._partitions:
                    return
                self._check_exists(event)

    def place(self, event: Event) -> Event:
        """Return the record with the partition that it is published to."""
        if self._by_key(event):
            self._note(
                f"the export has {event.exported_partitions} partitions and {self._topic} has "
                f"{self._partitions}, so records are placed by their keys; --partition-by export keeps "
                "their partitions"
            )
            return replace(event, partition=None if event.key else (event.partition or 0) % self._partitions)
        self._check_exists(event)
        unknown = not event.exported_partitions
        if unknown and event.key and event.partition != partition_for(event.key, self._partitions):
            self._note(
                f"line {event.line} keeps partition {event.partition}, but later records of its key go to "
                f"another partition of {self._topic}. If the exported topic had another number of "
                "partitions, import into an empty topic with --partition-by key"
            )
        return event

    def _by_key(self, event: Event) -> bool:
        if self._wanted is None:
            return event.exported_partitions not in (0, self._partitions)
        return self._wanted is PartitionBy.KEY

    def _check_exists(self, event: Event) -> None:
        if (event.partition or 0) >= self._partitions:
            raise FailedPreconditionError(
                f"line {event.line} is of partition {event.partition}, but topic {self._topic!r} has "
                f"partitions 0 to {self._partitions - 1}; import into a topic with as many partitions as "
                "the exported one, or add --partition-by key",
                metadata={"line": str(event.line), "partitions": str(self._partitions)},
            )

    def _note(self, text: str) -> None:
        if self._wanted is None and not self._noted:
            self._noted = True
            note(f"holdfast: {text}")

"""Decides into which partitions `holdfast import` publishes, before it publishes the first record.

A key belongs to a partition that depends on the number of partitions. If an import into another number kept
the exported partitions, a key's later records would go elsewhere, and their order would be lost.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import BinaryIO

from holdfast.cli.actions.exports import from_export
from holdfast.cli.framework.options import PartitionBy
from holdfast.cli.input.events import Event
from holdfast.cli.input.sources import Source
from holdfast.cli.output.printing import note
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
        FailedPreconditionError: an exported partition is to be kept, and the topic lacks it. This comes
            before the first record, unless a pipe does not say how many partitions its topic had.
    """
    placement = _Placement(topic, partitions, wanted, checked=source.total is not None)
    if wanted is not PartitionBy.KEY and source.total is not None:
        start = stream.tell()
        placement.check(from_export(stream, source.name))
        stream.seek(start)
    yield from map(placement.place, from_export(stream, source.name, source.advance, topic=topic))


class _Placement:
    """Gives exported records their partitions, and says once on standard error what is unusual.

    Args:
        checked: ``check`` reads the export first, which a pipe does not allow.
    """

    def __init__(self, topic: str, partitions: int, wanted: PartitionBy | None, *, checked: bool) -> None:
        self._checked = checked
        self._topic = topic
        self._partitions = partitions
        self._wanted = wanted
        self._noted: set[str] = set()

    def check(self, events: Iterable[Event]) -> None:
        """Read ahead through an export that may name a partition that the topic lacks."""
        # Ignore a malformed line here. The import reports it after publishing the records before it.
        with suppress(InvalidArgumentError):
            for event in events:
                if self._by_key(event) or 0 < event.exported_partitions <= self._partitions:
                    return
                self._check_exists(event)

    def place(self, event: Event) -> Event:
        """Return the record with the partition that it is published to."""
        if self._by_key(event):
            self._note(
                "count",
                f"the export has {event.exported_partitions} partitions and {self._topic} has "
                f"{self._partitions}, so records are placed by their keys; --partition-by export keeps "
                "their partitions",
            )
            return self._placed_by_key(event)
        if not self._checked and event.exported_partitions > self._partitions:
            raise self._refusal(event, f"the export has {event.exported_partitions} partitions")
        if not self._checked and self._wanted is None and (event.partition or 0) >= self._partitions:
            # It is too late to refuse, because earlier records are already published. Place the record by its
            # key. That splits no key, because a key's records all come from one exported partition.
            self._note(
                "missing",
                f"line {event.line} is of partition {event.partition}, which {self._topic} lacks, so the "
                "records of such partitions are placed by their keys; --partition-by key does that "
                "for all records",
            )
            return self._placed_by_key(event)
        self._check_exists(event)
        unknown = not event.exported_partitions
        if unknown and event.key and event.partition != partition_for(event.key, self._partitions):
            self._note(
                "key",
                f"line {event.line} keeps partition {event.partition}, but later records of its key go to "
                f"another partition of {self._topic}. If the exported topic had another number of "
                "partitions, import into an empty topic with --partition-by key",
            )
        return event

    def _by_key(self, event: Event) -> bool:
        if self._wanted is None:
            return event.exported_partitions not in (0, self._partitions)
        return self._wanted is PartitionBy.KEY

    def _check_exists(self, event: Event) -> None:
        if (event.partition or 0) >= self._partitions:
            raise self._refusal(event, f"line {event.line} is of partition {event.partition}")

    def _placed_by_key(self, event: Event) -> Event:
        return replace(event, partition=None if event.key else (event.partition or 0) % self._partitions)

    def _refusal(self, event: Event, cause: str) -> FailedPreconditionError:
        return FailedPreconditionError(
            f"{cause}, but topic {self._topic!r} has partitions 0 to {self._partitions - 1}; import into a "
            "topic with as many partitions as the exported one, or add --partition-by key",
            metadata={"line": str(event.line), "partitions": str(self._partitions)},
        )

    def _note(self, subject: str, text: str) -> None:
        if self._wanted is None and subject not in self._noted:
            self._noted.add(subject)
            note(f"holdfast: {text}")

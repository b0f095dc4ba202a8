"""Publishes events in order, and prints a summary. After a failure, it says how to continue."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from holdfast import Appender, BatchAck, Client
from holdfast.cli.input.events import Event
from holdfast.cli.input.feed import Feed
from holdfast.cli.input.sources import Source
from holdfast.cli.output.printing import note, print_json, say
from holdfast.cli.output.progress import ProgressBar
from holdfast.errors import HoldfastError
from holdfast.records import Headers
from holdfast.text.places import format_place
from holdfast.text.sizes import counted


@dataclass(slots=True)
class Published:
    """Holds the first offset, the last offset and the count of each partition's acknowledged records.

    ``repeats`` counts the records that were already stored under their idempotency keys. It is None if the
    records have no such keys.
    """

    topic: str
    count: int = 0
    partitions: dict[int, list[int]] = field(default_factory=dict)
    repeats: int | None = None

    def add(self, acks: Iterable[BatchAck]) -> None:
        for ack in acks:
            first, last = ack.base_offset, ack.base_offset + ack.count - 1
            self.count += ack.count
            seen = self.partitions.setdefault(ack.partition, [first, last, 0])
            seen[0], seen[1], seen[2] = min(seen[0], first), max(seen[1], last), seen[2] + ack.count

    def show(self, *, as_json: bool) -> None:
        parts = sorted(self.partitions.items())
        if as_json:
            rows = [
                {"partition": number, "first_offset": first, "last_offset": last, "count": count}
                for number, (first, last, count) in parts
            ]
            repeats = {} if self.repeats is None else {"repeated": self.repeats}
            print_json({"topic": self.topic, "published": self.count, **repeats, "partitions": rows})
            return
        summary = f"published {counted(self.count, 'record')} to {self.topic}"
        if self.repeats is not None:
            summary += f"; {counted(self.repeats, 'record')} had been published before"
        say(summary)
        for number, (first, last, _) in parts:
            places = [format_place(self.topic, number, offset) for offset in sorted({first, last})]
            say(f"  {' to '.join(places)}")


@dataclass(frozen=True, slots=True)
class Wishes:
    """Holds the options of a publish.

    Attributes:
        timeout: seconds to try for each request.
        skip: the number of first records to leave out, because they were published before.
        headers: the headers of every record.
        partition: the partition of every record. With None, the key decides.
        priority: the priority of every record. With None, the topic's priority applies.
    """

    timeout: float
    skip: int = 0
    headers: Headers = ()
    partition: int | None = None
    priority: str | None = None


async def publish_all(bus: Client, topic: str, source: Source, wishes: Wishes) -> Published:
    """Publish every event of the source, in order, and wait for all acknowledgements.

    Raises:
        HoldfastError: what reading or publishing raised first. Its metadata says how many records, the first
            ones, are ``published``, how many after them are ``doubtful``, and how to go on.
    """
    published = Published(topic)
    appender = Appender(
        bus,
        topic,
        source=source.name,
        timeout=wishes.timeout,
        headers=wishes.headers,
        partition=wishes.partition,
        priority=wishes.priority,
    )
    feed = Feed(_after(source.events, wishes.skip))
    with ProgressBar(source.name) as bar:
        try:
            # The next portion is read and parsed meanwhile.
            async for portion in feed:
                published.add(await appender.append(portion))
                if portion[0].idempotency_key is not None:
                    published.repeats = appender.repeated
                bar.update(source.bytes_read, source.total, appender.done)
        except HoldfastError as error:
            error.metadata |= {"published": str(appender.done), "doubtful": str(appender.doubtful)}
            if progress := _progress(appender, source, wishes.skip):
                error.metadata["progress"] = progress
            raise
        except asyncio.CancelledError:
            done = _progress(appender, source, wishes.skip) or "nothing was published"
            note(f"holdfast: interrupted; {done}")
            raise
        finally:
            feed.close()
    return published


def _after(events: Iterator[Event], skip: int) -> Iterator[Event]:
    for number, event in enumerate(events):
        if number >= skip:
            yield event


def _progress(appender: Appender, source: Source, skipped: int) -> str:
    """Say how much was published, and how to publish the rest. Return an empty string if nothing was."""
    if not appender.done and not appender.doubtful:
        return ""
    text = f"published {counted(appender.done, 'record')}" if appender.done else "no record was acknowledged"
    if source.name:
        text += f"; --skip {skipped + appender.done} publishes the rest"
    if appender.doubtful:
        text += f", whose first {counted(appender.doubtful, 'record')} may be stored already"
    return text

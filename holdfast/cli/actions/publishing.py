"""Publishes events in order, and prints a summary. After a failure, it says how to continue."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import islice

from holdfast import Appender, BatchAck, Client
from holdfast.cli.input.feed import Feed
from holdfast.cli.input.sources import Source
from holdfast.cli.output.printing import note
from holdfast.cli.output.progress import ProgressBar
from holdfast.cli.output.results import Result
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

    def result(self) -> Result:
        """Return the summary of the publish."""
        summary = f"published {counted(self.count, 'record')} to {self.topic}"
        facts: dict[str, object] = {"topic": self.topic, "published": self.count}
        if self.repeats is not None:
            summary += f"; {counted(self.repeats, 'record')} had been published before"
            facts["repeated"] = self.repeats
        rows, lines = [], []
        for number, (first, last, count) in sorted(self.partitions.items()):
            rows.append({"partition": number, "first_offset": first, "last_offset": last, "count": count})
            places = [format_place(self.topic, number, offset) for offset in sorted({first, last})]
            lines.append(f"  {' to '.join(places)}")
        return Result(facts | {"partitions": rows}, summary, lines)


@dataclass(frozen=True, slots=True)
class PublishOptions:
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


async def publish_all(bus: Client, topic: str, source: Source, options: PublishOptions) -> Published:
    """Publish every event of the source, in order, and wait for all acknowledgements.

    Raises:
        HoldfastError: reading or publishing failed. Its metadata counts the records that are ``published``,
            and the following ones that are ``doubtful``. It also says how to continue.
    """
    published = Published(topic)
    appender = Appender(
        bus,
        topic,
        source=source.name,
        timeout=options.timeout,
        headers=options.headers,
        partition=options.partition,
        priority=options.priority,
    )
    feed = Feed(islice(source.events, options.skip, None))
    with ProgressBar(source.name) as bar:
        try:
            # The feed reads and parses the next portion while this one is published.
            async for portion in feed:
                published.add(await appender.append(portion))
                if portion[0].idempotency_key is not None:
                    published.repeats = appender.repeated
                bar.update(source.bytes_read, source.total, appender.done)
        except HoldfastError as error:
            error.metadata |= {"published": str(appender.done), "doubtful": str(appender.doubtful)}
            if progress := _progress(appender, source, options.skip):
                error.metadata["progress"] = progress
            raise
        except asyncio.CancelledError:
            done = _progress(appender, source, options.skip) or "nothing was published"
            note(f"holdfast: interrupted; {done}")
            raise
        finally:
            feed.close()
    return published


def _progress(appender: Appender, source: Source, skipped: int) -> str:
    """Say how much was published, and how to publish the rest. Return an empty string if nothing was."""
    if not appender.done and not appender.doubtful:
        return ""
    text = f"published {counted(appender.done, 'record')}" if appender.done else "no record was acknowledged"
    if appender.doubtful:
        doubtful = counted(appender.doubtful, "more record" if appender.done else "record")
        text += f", but {doubtful} may be stored already"
    if source.name:
        text += f"; --skip {skipped + appender.done} publishes the rest"
        text += ", and may repeat those" if appender.doubtful else ""
    return text

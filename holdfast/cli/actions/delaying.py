"""Publishes records with ``--delay`` or ``--at``, and formats timers for output."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import islice
from typing import Any

import typer

import holdfast
from holdfast.cli.actions.publishing import PublishOptions
from holdfast.cli.framework.times import parse_duration, parsing
from holdfast.cli.input.events import Event
from holdfast.cli.input.feed import Feed
from holdfast.cli.output.printing import attributes, shown_time
from holdfast.cli.output.results import Result
from holdfast.errors import HoldfastError
from holdfast.records import Headers
from holdfast.text.positions import parse_due
from holdfast.text.record_json import text_or_base64
from holdfast.text.time_text import moment

#: One transaction ends at this many records, or bytes of values.
_RECORDS = 500
_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class When:
    """Holds the options ``--delay``, ``--at`` and ``--name``."""

    delay: timedelta | None
    at: datetime | None
    name: str | None

    @classmethod
    def parse(cls, delay: str | None, at: str | None, name: str | None) -> When:
        """Parse the options.

        Raises:
            typer.BadParameter: one is not valid, or not exactly one of ``delay`` and ``at`` is given.
        """
        if (delay is None) == (at is None):
            raise typer.BadParameter("a delayed record needs either --delay or --at.")
        if at is None:
            return cls(parse_duration(delay or "", "--delay"), None, name)
        with parsing("--at"):
            kind, number = parse_due(at)
            if kind == "delay":
                return cls(timedelta(microseconds=number), None, name)
        return cls(None, moment(number), name)


async def delay_all(
    bus: holdfast.Client, topic: str, events: Iterator[Event], when: When, options: PublishOptions
) -> None:
    """Delay every event in order, and print a line for each.

    Raises:
        HoldfastError: reading or publishing failed. Its metadata says how to continue.
    """
    events = islice(events, options.skip, None)
    if when.name is not None:
        first = list(islice(events, 2))
        if len(first) > 1:
            raise typer.BadParameter("a name can be given to only one record.", param_hint="'--name'")
        events = iter(first)
    feed, done = Feed(events), 0
    try:
        async for portion in feed:
            for part in _parts(portion):
                async with bus.transaction(timeout=options.timeout) as transaction:
                    for event in part:
                        transaction.publish_later(
                            topic,
                            event.value,
                            event.key,
                            delay=when.delay,
                            at=when.at,
                            name=when.name,
                            headers=options.headers,
                        )
                done += len(part)
                for each in transaction.result.delayed:
                    text = f"delayed {each.name} of {topic} until {shown_time(each.due_at)}"
                    Result(delayed_json(each), text).print()
    except HoldfastError as error:
        if done:
            error.metadata["progress"] = f"delayed {done:,} records; --skip {options.skip + done} continues"
        raise
    finally:
        feed.close()


def _parts(events: list[Event]) -> Iterator[list[Event]]:
    start = size = 0
    for end, event in enumerate(events, 1):
        size += len(event.value)
        if end == len(events) or end - start >= _RECORDS or size >= _BYTES:
            yield events[start:end]
            start, size = end, 0


def delayed_json(delayed: holdfast.Delayed) -> dict[str, Any]:
    """Return the JSON form of a delayed record."""
    return attributes(delayed, "topic name due_at") | payload_json(
        delayed.key, delayed.value, delayed.headers
    )


def payload_json(key: bytes | None, value: bytes | None, headers: Headers) -> dict[str, Any]:
    """Return the JSON fields of a key, a value and headers."""
    return {
        **text_or_base64("key", key),
        **text_or_base64("value", value),
        "headers": [{"name": name, **text_or_base64("value", content)} for name, content in headers],
    }

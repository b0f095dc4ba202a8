"""Reads the keys and values of the records in a table, in bounded time and size."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from holdfast import Client, TopicInfo
from holdfast.common.tenants import tenant_in
from holdfast.errors import HoldfastError
from holdfast.operations.records import UnknownRecordError, read_from
from holdfast.text.places import Place
from holdfast.text.plain_text import preview
from holdfast.text.task_calls import TaskCall, task_in
from holdfast.web.pages.rights import may

_AT_ONCE = 4
#: A table stops reading at these limits, because its page must load during an incident, and refreshes itself.
_MAX_BYTES, _MAX_SECONDS = 4 << 20, 3.0
_CHARACTERS = 1_000


@dataclass(frozen=True, slots=True)
class Preview:
    """Holds a record's key, its tenant and the beginning of its value, or else why they are ``missing``.

    Attributes:
        task: the task that the record holds. ``value`` then describes that task.
        may_read: the visitor may open the record's page, as far as that is known.
    """

    key: bytes | None = None
    tenant: bytes = b""
    value: str = ""
    missing: str = ""
    task: TaskCall | None = None
    may_read: bool = True


async def read_previews(
    bus: Client, places: Sequence[Place], fair_by: str | None = None
) -> dict[Place, Preview]:
    """Return a preview for each place. The reads use the visitor's own permissions."""
    found = dict.fromkeys(places, Preview(missing="not loaded; open the record"))
    left, size, allowed = iter(places), 0, dict[str, bool]()
    topics, turn = dict[str, TopicInfo](), asyncio.Lock()

    async def read(topic: str, partition: int, offset: int) -> Preview:
        nonlocal size
        # Ask first, so that an open page does not cause refused calls every few seconds.
        if topic not in allowed:
            allowed[topic] = await may(bus, "consume", f"topic:{topic}")
        if not allowed[topic]:
            return Preview(missing=f"needs consume on {topic}", may_read=False)
        # Each topic is looked up once, because a broker reads all its partitions for that.
        async with turn:
            if topic not in topics:
                topics[topic] = await bus.topic(topic)
        record = await read_from(bus, topics[topic], partition, offset)
        size += len(record.value)
        tenant = tenant_in(record.key, record.headers, fair_by)
        task = task_in(record.value)
        value = task.in_words() if task else preview(record.value, _CHARACTERS)
        return Preview(record.key, tenant, value, task=task)

    async def work() -> None:
        while size < _MAX_BYTES and (place := next(left, None)):
            try:
                found[place] = await read(*place)
            except UnknownRecordError:
                found[place] = Preview(missing="no longer stored")
            except HoldfastError as error:
                found[place] = Preview(missing=error.message)

    with suppress(TimeoutError):
        async with asyncio.timeout(_MAX_SECONDS), asyncio.TaskGroup() as tasks:
            for _ in range(_AT_ONCE):
                tasks.create_task(work())
    return found

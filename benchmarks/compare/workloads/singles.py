"""Reading records that were published one at a time, as web applications publish them."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

from benchmarks.compare.workloads.context import Context, Figures
from benchmarks.compare.workloads.reading import consume_exactly, replay_exactly
from benchmarks.peers.system import Client, Unsupported

_SIZE = 100
_PUBLISHERS, _GROUPS, _PASSES = 8, 3, 3
_LIVE_RATE = 200
#: The topic gets this many records for each of ``Parameters.seconds``.
_STORED = 6_000
#: A slow system stops filling the topic after this time, and its figure gets a note.
_FILL_SECONDS = 30


async def replay(context: Context) -> Figures:
    """Fill a topic record by record, and measure its first replay in records a second."""
    total = await _fill(context)
    # Later passes could profit from a cache, which a user's only replay would not.
    seconds = await _fastest(
        context, 1, lambda _: replay_exactly(context.client, context.topic, total, _SIZE)
    )
    return {"rate": total / seconds, "total": total}


async def backlog(context: Context) -> Figures:
    """Measure how many records a second a new group works off in the topic of ``replay``."""
    client, given = context.client, context.parameters
    passes = _PASSES if client.keeps_acknowledged else 1
    seconds = await _fastest(
        context, passes, lambda n: consume_exactly(client, given.topic, f"late{n}", given.records)
    )
    return {"rate": given.records / seconds}


async def live_groups(context: Context) -> Figures:
    """Publish at a steady rate to three groups, while the runner measures the servers' processor time."""
    client, topic, seconds = context.client, context.topic, context.parameters.seconds
    if not client.keeps_acknowledged:
        raise Unsupported("a queue gives each record to only one group")
    count = round(_LIVE_RATE * seconds)
    await client.create(topic)
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        groups = []
        for number in range(_GROUPS):
            reader = await stack.enter_async_context(context.second_client())
            groups.append(tasks.create_task(consume_exactly(reader, topic, f"live{number}", count + 1)))
        # The publisher connects and the groups join before the measurement.
        await client.publish(topic, os.urandom(_SIZE))
        await asyncio.sleep(seconds / 4)
        async with context.measured():
            began = time.monotonic()
            for number in range(1, count + 1):
                await asyncio.sleep(began + number / _LIVE_RATE - time.monotonic())
                await client.publish(topic, os.urandom(_SIZE))
            kept = seconds / (time.monotonic() - began)
            await asyncio.wait(groups)
    return {"records": count, "kept": kept}


async def _fill(context: Context) -> int:
    """Publish from separate clients, so that none can batch records, and return the number of records."""
    wanted, total = round(_STORED * context.parameters.seconds), 0
    await context.client.create(context.topic)
    deadline = time.monotonic() + _FILL_SECONDS

    async def publish(client: Client) -> None:
        nonlocal total
        while total < wanted and time.monotonic() < deadline:
            total += 1
            await client.publish(context.topic, os.urandom(_SIZE))

    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        for _ in range(_PUBLISHERS):
            tasks.create_task(publish(await stack.enter_async_context(context.second_client())))
    if total < wanted:
        context.note = f"only {total:,} of {wanted:,} records were published in {_FILL_SECONDS} s"
    return total


async def _fastest(context: Context, passes: int, read: Callable[[int], Awaitable[None]]) -> float:
    """Return the seconds of the fastest pass."""
    times = []
    async with context.measured():
        for number in range(passes):
            # A fetch that the last pass left waiting at the end of the topic must not delay this pass.
            await asyncio.sleep(context.parameters.seconds / 4)
            began = time.monotonic()
            await read(number)
            times.append(time.monotonic() - began)
    return min(times)

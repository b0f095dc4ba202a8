"""Moves a group in several topics, for `holdfast group seek`."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import holdfast
from holdfast.cli.framework.times import At
from holdfast.cli.output.printing import note
from holdfast.cli.output.reading import to_place
from holdfast.errors import FailedPreconditionError, HoldfastError


async def seek_topics(
    bus: holdfast.Client,
    group: str,
    topics: Sequence[str],
    to: At,
    partitions: Sequence[int],
    timeout: float,
) -> holdfast.GroupInfo:
    """Move a group in each topic, and return the group. After a failure, say where it was moved.

    Args:
        topics: empty: all topics of the group.
    """
    if not topics and to.kind == "cut":
        # Brokers that know cuts check all topics before they move the group in any of them.
        return await bus.seek_group(group, None, to_place(to), timeout=timeout)
    if not topics:
        topics = await _topics_of(bus, group, timeout)
    elif len(topics) > 1:
        for topic in topics:  # A misspelt name must not leave the group half moved.
            await bus.topic(topic, timeout=timeout)
    for done, topic in enumerate(topics):
        try:
            moved = await bus.seek_group(group, topic, to_place(to), partitions=partitions, timeout=timeout)
        except (HoldfastError, asyncio.CancelledError):
            if done:
                left = ", ".join(topics[done:])
                note(f"holdfast: {group} was moved in {', '.join(topics[:done])}; still to move: {left}")
            raise
    return moved


async def _topics_of(bus: holdfast.Client, name: str, timeout: float) -> list[str]:
    """Return the existing topics that a group reads, or in which it has a position."""
    group = await bus.group(name, timeout=timeout)
    found = {partition.topic for partition in group.partitions}
    if group.definition is not None:
        existing = [topic.name for topic in await bus.topics(timeout=timeout)]
        found.update(topic for topic in existing if group.definition.reads(topic))
    if not found:
        raise FailedPreconditionError(f"group {name!r} reads no topic that exists; nothing was moved")
    return sorted(found)

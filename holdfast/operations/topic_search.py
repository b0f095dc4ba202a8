"""Runs a search in many topics, a few at a time, for as long as it makes progress."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from holdfast.errors import HoldfastError, PermissionDeniedError, UnknownTopicError

_TOPICS_AT_ONCE = 8


class Coverage(NamedTuple):
    """Counts the topics that the caller may not read, and says why a search has not finished in others."""

    denied: int
    unfinished: dict[str, str]


async def search_topics(
    topics: Sequence[str], search: Callable[[str, Callable[[], None]], Awaitable[None]], seconds: float
) -> Coverage:
    """Call ``search`` for each topic, in order, and cancel all calls after ``seconds`` without progress.

    Args:
        search: gets a topic, and a function with which it reports progress. Its return is progress too.
    """
    unfinished = dict.fromkeys(topics, f"no progress for {seconds:g} s")
    denied = 0
    turns = asyncio.Semaphore(_TOPICS_AT_ONCE)

    def advanced() -> None:
        if not deadline.expired():
            deadline.reschedule(asyncio.get_running_loop().time() + seconds)

    async def take_turn(topic: str) -> None:
        nonlocal denied
        try:
            async with turns:
                await search(topic, advanced)
            advanced()
        except PermissionDeniedError:
            denied += 1
        except UnknownTopicError:
            pass  # The topic was deleted meanwhile.
        except HoldfastError as error:
            unfinished[topic] = error.message
            return
        del unfinished[topic]

    with suppress(TimeoutError):
        async with asyncio.timeout(seconds) as deadline, asyncio.TaskGroup() as tasks:
            for topic in topics:
                tasks.create_task(take_turn(topic))
    return Coverage(denied, unfinished)

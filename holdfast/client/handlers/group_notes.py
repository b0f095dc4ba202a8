"""Tells a worker's log where its groups stand, and what about them may be a mistake."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from fnmatch import fnmatchcase

from holdfast.common.group_position import GroupPosition
from holdfast.errors import HoldfastError, UnknownGroupError
from holdfast.text.plain_text import plain
from holdfast.text.shell import command

logger = logging.getLogger(__name__)

#: A longer position is not logged, because collectors of logs cut long lines.
_MAX_LOGGED = 2_000
#: A worker's start waits at most this many seconds for the positions.
_WAIT_SECONDS = 3.0

ReadPosition = Callable[..., Awaitable[GroupPosition]]


async def log_positions(read: ReadPosition, groups: Iterable[str]) -> None:
    """Log the positions of groups. Call this before the handlers join, so that a return misses nothing."""

    async def log(group: str) -> None:
        try:
            position = await read(group, timeout=_WAIT_SECONDS)
        except UnknownGroupError:
            return  # The worker logs that it creates the group.
        except HoldfastError as error:
            logger.info("group %s: its position is unknown: %s", group, plain(error.message))
            return
        if len(str(position)) > _MAX_LOGGED:
            text = f"its position is too long for the log; to see it: {command('group describe', group)}"
        else:
            text = f"to return to its position at this start: {command('group seek', group, to=position)}"
        logger.info("group %s: %s", group, text, extra={"group": group})

    if logger.isEnabledFor(logging.INFO):
        await asyncio.gather(*map(log, dict.fromkeys(groups)))


def recreation_warning(group: str) -> str:
    """Return the warning of a member that reconnects to a new group of the same name."""
    return (
        "the group was deleted while this worker was away, and has been created again. Unless it was given "
        "its former position, it repeats or skips records. To return to the position that the deletion "
        f"printed: {command('group seek', group, to='POSITION')}"
    )


def pattern_warnings(handler: str, patterns: Iterable[str], read: Collection[str]) -> Iterator[str]:
    """Yield a warning for each pattern that matches none of the topics that the group reads."""
    for pattern in patterns:
        if not any(fnmatchcase(topic, pattern) for topic in read):
            yield (
                f"the pattern {pattern!r} of handler {handler} matches no topic yet. Only * and ? are "
                "wildcards, and exclude= applies. Create a topic, or compare the names: holdfast topic list"
            )

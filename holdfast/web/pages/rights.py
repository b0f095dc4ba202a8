"""Asks the brokers what a visitor may do, so that pages offer only that. The brokers enforce it anyway."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Literal

from fastapi import Request

from holdfast import Client, FoundRecord
from holdfast.errors import HoldfastError, UnauthenticatedError
from holdfast.web.visitors import CurrentVisitor

#: A page offers to cancel a record in at most this many groups, because each group costs a call.
_MAX_GROUPS = 30
#: A pattern can match very many topics, so a group's page asks only about this many.
_MAX_ORIGINS = 8


async def may(bus: Client, action: Literal["publish", "consume", "manage"], resource: str) -> bool:
    """Tell whether the visitor may do something to `topic:NAME` or `group:NAME`."""
    return (await bus.check_access(action=action, resource=resource)).allowed


async def may_cancel_in(bus: Client, topics: Iterable[str]) -> dict[str, bool]:
    """Tell for each topic whether the visitor may cancel its delayed records."""
    return {topic: await may(bus, "publish", f"topic:{topic}") for topic in set(topics)}


async def may_read_letters(bus: Client, dead_topic: str, origins: Iterable[str]) -> bool:
    """Tell whether the visitor may read a group's dead letters, at least those from one of its topics."""
    topics = [dead_topic, *sorted(set(origins))[:_MAX_ORIGINS]]
    return any(await asyncio.gather(*(may(bus, "consume", f"topic:{topic}") for topic in topics)))


async def unreadable_letters(bus: Client, dead_topics: Iterable[str]) -> set[str]:
    """Return the dead-letter topics whose pages would refuse the visitor."""
    try:
        closed = [name for name in dead_topics if not await may(bus, "consume", f"topic:{name}")]
        origins: dict[str, list[str]] = {name: [] for name in closed}
        for group in await bus.groups() if closed else ():
            if (definition := group.definition) and definition.dead_letter in origins:
                origins[definition.dead_letter] += (*definition.topics, *definition.patterns)
        return {name for name in closed if not await may_read_letters(bus, name, origins[name])}
    except HoldfastError:
        return set()  # In doubt the links stay, and their pages say what is wrong.


async def cancellable_groups(bus: Client, found: FoundRecord) -> list[str]:
    """Return the groups that have not settled a record, and in which the visitor may discard it."""
    waiting = [each.group for each in found.groups if each.stage not in ("done", "dead")]
    return [name for name in waiting[:_MAX_GROUPS] if await may(bus, "manage", f"group:{name}")]


async def is_administrator(bus: Client) -> bool:
    """Tell whether the visitor may manage the cluster itself."""
    return await may(bus, "manage", "*")


async def require_identity(request: Request, visitor: CurrentVisitor) -> None:
    """Ask for a token on a secure cluster, unless visitors without one have a grant.

    Raises:
        UnauthenticatedError: the visitor has to sign in.
    """
    if not request.app.state.settings.tls or visitor.signed_in:
        return
    if not await is_administrator(visitor.bus) and not await visitor.bus.grants(visitor.identity):
        raise UnauthenticatedError("this cluster asks for a token")

"""Whose dead letters a caller may look at, or take."""

from __future__ import annotations

import asyncio
from typing import Literal

from holdfast.cluster.state.group_view import stored
from holdfast.cluster.state.names import is_hidden
from holdfast.rpc.access.policy import Need, Policy
from holdfast.storage import groups
from holdfast.storage.port import Store

#: Definitions read in one step; then others run.
_STEP = 100


async def groups_of(
    policy: Policy, store: Store, topic: str, group: str, action: Literal["consume", "manage"]
) -> frozenset[str] | None:
    """Give the groups whose letters in a dead-letter topic the call is about; None: all.

    It takes the right to each of these groups, or to the topic.

    Args:
        group: the one that the caller names; empty: none.

    Raises:
        PermissionDeniedError: the caller has neither.
    """
    whole = Need(action, "topic", topic)
    if policy.may(whole):
        return None
    found = {group} if group else await _writers(store, topic)
    await policy.demand([Need(action, "group", name) for name in sorted(found)] or [whole])
    return frozenset(found) or None


async def _writers(store: Store, topic: str) -> set[str]:
    """The groups whose dead letters go to a topic."""
    with store.read() as reader:
        names = [name for name in groups.list_groups(reader) if not is_hidden(name)]
    found = set()
    for at in range(0, len(names), _STEP):
        with store.read() as reader:
            for name in names[at : at + _STEP]:
                row = groups.read(reader, name)
                if row is not None and stored(row).definition.dead_letter_topic == topic:
                    found.add(name)
        await asyncio.sleep(0)
    return found

"""Finds the groups whose members may still handle records that an erasure has removed."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

from holdfast.cluster.delivery.group.live_groups import LiveGroups
from holdfast.cluster.delivery.group.reports.unknown_holders import Holders, holders_of
from holdfast.cluster.delivery.group.shared.recalls import may_hold_removed
from holdfast.cluster.delivery.group.shared.state import GroupState
from holdfast.cluster.names import live_group
from holdfast.rpc.runtime.node import Node
from holdfast.storage import group_members, groups
from holdfast.storage.port import Reader

#: Members get this long to answer a recall, so that a group which has given everything back is not named.
_ANSWER_S, _POLL_S = 0.25, 0.05


async def holding_groups(node: Node, topic_ids: Collection[int], timeout: float) -> list[str]:
    """Name the groups that may hold removed records of these topics. In doubt, a group is named.

    Raises:
        HoldfastError: this broker no longer leads.
    """
    live = node.groups.host().live
    readers = [it.state for it in live.groups.values() if not it.state.topics.keys().isdisjoint(topic_ids)]
    with node.store.read() as reader:
        names = {state.name for state in readers} | _unloaded_readers(reader, topic_ids, live)
        found = {name for name in names if holders_of(reader, name, live) is not Holders.KNOWN}
    holding = [state for state in readers if _holds(state, topic_ids)]
    for _ in range(int(min(_ANSWER_S, timeout) / _POLL_S)):
        if holding:
            await asyncio.sleep(_POLL_S)
            # A group that was rebuilt meanwhile has lost track of its members' records.
            holding = [state for state in holding if state.outdated or _holds(state, topic_ids)]
    found.update(state.name for state in holding)
    return sorted(set(map(live_group, found)))


def _holds(state: GroupState, topic_ids: Collection[int]) -> bool:
    return any(it.key[0] in topic_ids and may_hold_removed(state, it) for it in state.partitions)


def _unloaded_readers(reader: Reader, topic_ids: Collection[int], live: LiveGroups) -> set[str]:
    """Return the topics' groups that are not loaded, but have silent members or an earlier leader's."""
    names = {name for name, _, _ in group_members.scan_all(reader)} | live.silences.groups
    return {
        name
        for name in names - {name for name, group in live.groups.items() if group.state.defined}
        if any(it.topic_id in topic_ids for it in groups.offsets(reader, name))
    }

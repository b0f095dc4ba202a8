"""Finds the brokers that answer clients, but that the leader's messages do not reach."""

from __future__ import annotations

import asyncio

from holdfast import Client, ClusterHealth

#: After an ordinary election, every broker knows the new leader within this time.
_ELECTION_SECONDS = 1.0
#: A broker in one of these roles has a finding of its own.
_EXPLAINED = ("joining", "diverged")


async def health_after_election(bus: Client) -> ClusterHealth:
    """Return the brokers' health, and ask again if a broker may not have heard of a new leader yet."""
    health = await bus.cluster_health()
    if not _leaderless(health):
        return health
    await asyncio.sleep(_ELECTION_SECONDS)
    return await bus.cluster_health()


def cut_off(health: ClusterHealth) -> set[str]:
    """Return the brokers that have no link to the leader, or that know no leader in spite of that link."""
    return _unlinked(health) | _leaderless(health)


def _leaderless(health: ClusterHealth) -> set[str]:
    """Return the brokers that know no leader, although the leader counts them as connected.

    That is so for a moment after an election, and for good if a link is made again and again.
    """
    if health.leader is None or health.problem:
        return set()
    answered = [(it.node_id, it.info) for it in health.brokers if it.info and it.role not in _EXPLAINED]
    return {node_id for node_id, info in answered if info.leader_id is None} - _unlinked(health)


def _unlinked(health: ClusterHealth) -> set[str]:
    members = () if health.leader is None else health.leader.members
    return {member.node_id for member in members if not member.connected}

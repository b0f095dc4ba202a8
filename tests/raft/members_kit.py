"""Changes and reads the members of a simulated cluster."""

from __future__ import annotations

from holdfast.chaos.sim.cluster import SimCall, SimCluster, SimNode
from holdfast.cluster.configuration import Configuration, Member
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.errors import (
    NoLeaderError,
)

NEWEST = EngineSettings(max_level=2)


def born(nodes: int, spares: int = 0, seed: int = 1, settings: EngineSettings = NEWEST) -> SimCluster:
    """A cluster at the newest level."""
    cluster = SimCluster(nodes, seed=seed, settings=settings, spares=spares)
    cluster.elect()
    assert cluster.run_until(lambda: level(cluster) == settings.max_level)
    cluster.settle()
    return cluster


def level(cluster: SimCluster) -> int:
    return min(configuration(node).level for node in cluster.nodes.values() if node.up)


def configuration(node: SimNode) -> Configuration:
    assert node.engine is not None
    return node.engine.configuration()


def add(cluster: SimCluster, *node_ids: str, replaces: str = "") -> None:
    for node_id in node_ids:
        engine = cluster.start(node_id).engine
        assert engine is not None
        member = Member(node_id, directory=engine.status().directory, votes=False, replaces=replaces)
        assert change(cluster, lambda old, member=member: old.with_member(member)).ok


def remove(cluster: SimCluster, node_id: str) -> None:
    assert change(cluster, lambda old: old.without(node_id)).ok


def change(cluster: SimCluster, wanted):
    """Have it done by whoever leads, as a client does."""
    for _ in range(20):
        cluster.run_until(lambda: cluster.leader() is not None)
        call = cluster.reconfigure(wanted)
        if not isinstance(call.error, NoLeaderError):
            return call
        cluster.run_for(0.1)
    raise AssertionError("no leader took the change")


def votes(cluster: SimCluster, *node_ids: str) -> bool:
    """All that are up agree that exactly these vote."""
    return cluster.run_until(
        lambda: all(configuration(n).voters == set(node_ids) for n in cluster.nodes.values() if n.up), 20.0
    )


def is_undecided(node):
    """Tell whether a node has a configuration that it does not know to be committed."""
    core = node.engine.core
    return core.journal.configuration_index > core.commit_index


def begin_removal():
    """Return a cluster of three, its leader, the follower that stays, and the one that is being removed."""
    cluster = born(3, settings=EngineSettings(max_level=LATEST))
    assert cluster.publish(b"kept").ok
    leader = cluster.elect()
    other, departing = (node for node in cluster.nodes.values() if node is not leader)
    call = SimCall(b"", leader.node_id, cluster.world.now)
    leader.engine.reconfigure(lambda old: old.without(departing.node_id), call, cluster.world.now + 1)
    return cluster, leader, other, departing


def found_by_majority(cluster, node_id):
    """Ask a node to found the cluster without the members that are down, as soon as it can."""
    engine = cluster.nodes[node_id].engine
    assert cluster.run_until(lambda: engine.status().waits_for_founding)
    call = SimCall(b"", node_id, cluster.world.now)
    engine.found(call, cluster.world.now + 1)
    assert cluster.run_until(lambda: call.done is not None)
    assert call.ok

"""Builds simulated clusters with a standby site."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.environment.network import address_of, peer_address_of
from holdfast.chaos.sim.machine import LedgerMachine
from holdfast.cluster.configuration import Member
from holdfast.cluster.engine import EngineSettings
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.host import MachineLike


def two_sites(
    east: int = 3,
    west: int = 3,
    *,
    seed: int = 1,
    level: int = LATEST,
    settings: EngineSettings | None = None,
    machine: Callable[[], MachineLike] = LedgerMachine,
) -> SimCluster:
    """Return a settled cluster whose first nodes vote in site east, and whose others stand by in west."""
    sites = {f"n{at + 1}": "east" if at < east else "west" for at in range(east + west)}
    settings = replace(settings or EngineSettings(), max_level=level)
    cluster = SimCluster(east, seed=seed, settings=settings, machine=machine, spares=west, sites=sites)
    assert cluster.run_until(lambda: cluster.configuration.active_site == "east")
    for node_id in cluster.ids[east:]:
        add_to_site(cluster, node_id)
    cluster.settle()
    return cluster


def add_to_site(cluster: SimCluster, node_id: str, replaces: str = "") -> None:
    """Start a spare node, and add it as a learner of its site."""
    node = cluster.start(node_id)
    addresses = address_of(node_id), peer_address_of(node_id)
    member = Member(node_id, *addresses, node.directory, votes=False, replaces=replaces, site=node.site)
    call = cluster.reconfigure(lambda old: old.with_member(member))
    assert call.ok, call.error

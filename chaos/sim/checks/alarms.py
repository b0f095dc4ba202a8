"""Judges the brokers' alarms about differing states, and compares the hashes behind them.

No fault of the nemesis excuses an alarm. A checksum covers each row that the nemesis damages, so a replica
must repair the row or stop, and must never write other rows because of it.
"""

from __future__ import annotations

from collections.abc import Iterator

from holdfast.chaos.checker.history import Violation
from holdfast.chaos.sim.checks.promises import violation
from holdfast.chaos.sim.cluster import SimCluster
from holdfast.storage import state_hash

#: Promise 5 allows so many heartbeats for a verdict.
VERDICT_HEARTBEATS = 6


def unplanted_alarms(cluster: SimCluster) -> list[Violation]:
    """Return a violation for each alarm that no scenario has taken as the answer to its own fault."""
    return [violation("states-differ", str(alarm), alarm.at) for alarm in cluster.alarms]


def differing_hashes(cluster: SimCluster) -> Iterator[Violation]:
    """Compare the hashes of the running nodes that have applied the same entries of one leader's log."""
    first: dict[object, tuple[str, bytes]] = {}
    for node in cluster.running:
        assert node.engine is not None
        core = node.engine.core
        if core.leader_id is None or core.damage:
            continue
        held = state_hash.read(node.store.writer())
        place = core.journal.history, core.term, core.leader_id, core.applied_index
        other, expected = first.setdefault(place, (node.node_id, held))
        if held != expected:
            detail = f"{other} and {node.node_id} have different hashes after entry {core.applied_index}"
            yield violation("state-rows", detail, cluster.world.now)

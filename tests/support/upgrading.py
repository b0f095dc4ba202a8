"""Restarts broker processes with another release, and waits for the feature level."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

from holdfast.chaos.processes import LocalCluster
from tests.support.waiting import eventually_sync


def run(cluster: LocalCluster, node_id: str, release: Path | None) -> None:
    """Start a broker with the code of ``release`` (None: of the working tree)."""
    broker = cluster.brokers[node_id]
    broker.release = release
    if release is None:
        broker.env.setdefault("HOLDFAST_UPGRADE_WAIT_MS", "200")
    else:
        broker.env.pop("HOLDFAST_UPGRADE_WAIT_MS", None)  # a setting it does not know
    broker.start()
    cluster.wait_serving(node_id)


def restart(cluster: LocalCluster, node_id: str, release: Path | None, *, wipe: bool = False) -> None:
    """Start one broker again with the code of ``release`` (None: of the working tree).

    With ``wipe`` it has lost its data, and another broker feeds it, whatever release that runs. On its way
    back to the old release it is killed: that has to read the write-ahead log of the new one.
    """
    broker = cluster.brokers[node_id]
    if release is None:
        assert broker.stop() == 0, broker.log_tail()
    else:
        broker.kill()
    if wipe:
        shutil.rmtree(broker.data_dir)
    run(cluster, node_id, release)
    eventually_sync(lambda: not cluster.status(node_id).joining, explain=broker.log_tail)


def wait_until(cluster: LocalCluster, holds: Callable[[], bool], timeout: float = 30.0) -> None:
    eventually_sync(holds, timeout=timeout, explain=lambda: list(map(cluster.status, cluster.brokers)))


def wait_level(cluster: LocalCluster, level: int) -> None:
    """Wait until every broker follows the rules of a feature level."""
    wait_until(cluster, lambda: all(cluster.status(node_id).level == level for node_id in cluster.brokers))

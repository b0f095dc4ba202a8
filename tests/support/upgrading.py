"""Lets an earlier release write data, restarts brokers with another release, and waits for the level."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import textwrap
from collections.abc import Callable
from pathlib import Path

from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.cluster.levels import FIRST
from tests.support.waiting import eventually_sync

_PROGRAM = """
import asyncio, sys, holdfast

async def main():
    async with holdfast.connect(sys.argv[1], connect_timeout=40) as bus:
{}

asyncio.run(main())
"""


def run_client(release: Path | None, cluster: LocalCluster, statements: str) -> None:
    """Run statements in the cluster's folder. ``bus`` is the client of a release, or of the working tree."""
    program = _PROGRAM.format(textwrap.indent(textwrap.dedent(statements), " " * 8))
    subprocess.run(
        [sys.executable, "-c", program, ",".join(cluster.endpoints)],
        env=os.environ | (released.environment(release) if release else {}),
        cwd=cluster.brokers["n1"].data_dir.parent,
        check=True,
        timeout=90,
    )


def write_with(commit: str, cluster: LocalCluster, statements: str) -> None:
    """Start a release's brokers, let its client run statements at its newest level, and kill the brokers.

    The cluster's next start runs the working tree.
    """
    tree = released.source(commit)
    for broker in cluster.brokers.values():
        broker.release = tree
    with cluster:
        # The first release reports no level.
        if (level := released.LEVEL_OF[commit]) > FIRST:
            wait_level(cluster, level)
        run_client(tree, cluster, statements)
    for broker in cluster.brokers.values():
        broker.release = None


def run(cluster: LocalCluster, node_id: str, release: Path | None) -> None:
    """Start a broker with the code of ``release`` (None: of the working tree)."""
    broker = cluster.brokers[node_id]
    broker.release = release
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

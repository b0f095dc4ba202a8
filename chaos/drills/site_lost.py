"""Kills the active site under running clients, promotes a standby, and lets the old site return."""

from __future__ import annotations

import asyncio
import json
import random
import sys
from pathlib import Path

import holdfast
from holdfast.chaos.broker_process import BrokerProcess
from holdfast.chaos.drills.scene import Drill, Scene
from holdfast.chaos.processes import LocalCluster
from holdfast.chaos.restored_clients import RestoredClients
from holdfast.common.tasks import cancel

_LOSES, _RETURNS = "promotion-loses-more", "old-site-returns"


class SiteLost(Drill):
    """Uses a second cluster, because the stage's judge demands every acknowledged record of the first."""

    name = "site-lost"
    summary = "the active site is killed under load, a standby is promoted, and the old site returns"
    needs = frozenset({"processes"})
    size = 1
    limit_seconds = 240.0

    async def run(self, scene: Scene) -> None:
        settings = {"HOLDFAST_SITE": "east"}
        cluster = LocalCluster(scene.directory / "second", size=3, cluster_id="second", settings=settings)
        clients = RestoredClients(random.Random(), slow=8.0)
        programs: list[asyncio.Task[None]] = []
        try:
            await asyncio.to_thread(cluster.start)
            east = list(cluster.brokers.values())
            west = [await asyncio.to_thread(cluster.start_waiting, site="west") for _ in range(2)]
            async with holdfast.connect(cluster.endpoints) as operator:
                await operator.add_brokers({b.node_id: (b.client_address, b.peer_address) for b in west})
                await clients.create_topics(operator)
                await operator.create_topic("marks")
                await operator.publish("marks", b"kept")
                for name in clients.publishers | clients.readers:
                    bus = holdfast.connect(cluster.endpoints, delivery_timeout=120)
                    programs.append(asyncio.create_task(clients.run(name, bus)))
                await scene.until(lambda: clients.at_work, 30, "restore-stops-client", "no reader has begun")
                for standby in west:
                    await scene.settle(1.0)
                    standby.kill()
                await operator.publish("marks", b"lost")
                leader = cluster.brokers[await asyncio.to_thread(cluster.wait_leader)]
            with scene.fault("site lost", "second cluster", "east", recovers=False):
                for broker in east:
                    broker.kill()
                clients.old_cluster_gone = True
                await _promote(scene, cluster, *west)
                await scene.until(
                    lambda: len(clients.acked) > 80,
                    60,
                    "restore-stops-client",
                    "no acks",
                    reached=lambda: len(clients.acked),
                )
                await scene.until(lambda: clients.have_moved, 60, "restore-stops-client", "a client is lost")
            for broker in east:
                broker.start()
            await scene.until(lambda: all(map(_is_fenced, east)), 60, _RETURNS, "site east is not fenced")
            async with holdfast.connect(west[0].endpoint, discover=False) as judge:
                for promise, detail in await clients.judge(judge):
                    scene.require(False, promise, detail)
                kept = [record.value async for record in judge.replay("marks", linearizable=False)]
                scene.require(kept == [b"kept"], _LOSES, f"the other standby has {kept}")
            await _check_export(scene, leader)
            scene.facts["acked_after_promotion"] = len(clients.acked)
        finally:
            await cancel(programs)
            await asyncio.to_thread(cluster.kill_all)


async def _promote(scene: Scene, cluster: LocalCluster, behind: BrokerProcess, ahead: BrokerProcess) -> None:
    """Try to promote the standby that is behind, and then promote the right one."""
    for asked, promoted, wanted in ((ahead, behind, "has more data"), (behind, ahead, "is the cluster now")):
        promoted.kill()
        asked.start()
        await asyncio.to_thread(cluster.wait_answering, asked)
        printed = await _holdfast("recover", promoted.data_dir, "--promote", "--yes")
        scene.require(wanted in printed, _LOSES, printed)
    ahead.start()
    # If the promoted broker does not start, this fails with the end of its log.
    await asyncio.to_thread(cluster.wait_answering, ahead)


def _is_fenced(broker: BrokerProcess) -> bool:
    return f"{broker.node_id} is fenced, because" in broker.log_tail(200)


async def _check_export(scene: Scene, broker: BrokerProcess) -> None:
    broker.kill()
    marks = scene.directory / "lost" / "marks.ndjson"
    printed = await _holdfast("export-lost", broker.data_dir, "--to", marks.parent)
    lost = [json.loads(line)["value"] for line in marks.read_text().splitlines()] if marks.exists() else []
    scene.require(lost == ["lost"], _LOSES, f"the export has {lost}: {printed}")


async def _holdfast(*arguments: str | Path) -> str:
    """Run a command, and return all that it has printed."""
    output = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "holdfast.cli", *arguments, stdout=output, stderr=output
    )
    return b"".join(await process.communicate()).decode()

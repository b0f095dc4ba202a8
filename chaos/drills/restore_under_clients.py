"""Restores a backup at the address of a cluster whose clients keep running."""

from __future__ import annotations

import asyncio
import random
import shutil

import holdfast
from holdfast import backup
from holdfast.chaos.drills.scene import Drill, Scene
from holdfast.chaos.processes import LocalCluster
from holdfast.chaos.restored_clients import RestoredClients
from holdfast.common.tasks import cancel


class RestoreUnderClients(Drill):
    """Uses a second cluster, because the stage's judge demands every acknowledged record of the first."""

    name = "restore-under-clients"
    summary = "three brokers are killed and a backup is restored, while publishers and readers keep running"
    needs = frozenset({"processes"})
    size = 1
    limit_seconds = 180.0

    async def run(self, scene: Scene) -> None:
        cluster = LocalCluster(scene.directory / "second", size=3, cluster_id="second")
        clients = RestoredClients(random.Random(), slow=8.0)
        programs: list[asyncio.Task[None]] = []
        try:
            await asyncio.to_thread(cluster.start)
            async with holdfast.connect(cluster.endpoints) as operator:
                await clients.create_topics(operator)
                for name in clients.publishers | clients.readers:
                    bus = holdfast.connect(cluster.endpoints, delivery_timeout=90)
                    programs.append(asyncio.create_task(clients.run(name, bus)))
                await scene.until(lambda: clients.at_work, 30, "restore-stops-client", "no reader has begun")
                await operator.backup(scene.directory / "backup")
            await scene.settle(1.5)
            with scene.fault("restore", "second cluster", "at the address of n1", recovers=False):
                await asyncio.to_thread(self._restore, cluster, clients, scene)
                await scene.until(
                    lambda: len(clients.acked) > 80,
                    60,
                    "restore-stops-client",
                    "no acks",
                    reached=lambda: len(clients.acked),
                )
            async with holdfast.connect(cluster.brokers["n1"].endpoint) as judge:
                for promise, detail in await clients.judge(judge):
                    scene.require(False, promise, detail)
            scene.facts["acked_after_restore"] = len(clients.acked)
        finally:
            await cancel(programs)
            await asyncio.to_thread(cluster.kill_all)

    @staticmethod
    def _restore(cluster: LocalCluster, clients: RestoredClients, scene: Scene) -> None:
        for broker in cluster.brokers.values():
            broker.kill()
        clients.old_cluster_gone = True
        first = cluster.brokers["n1"]
        shutil.rmtree(first.data_dir)
        backup.restore(scene.directory / "backup", first.data_dir, node_id="n1")
        del first.env["HOLDFAST_MEMBERS"]
        first.start()

"""two-disks-lost."""

from __future__ import annotations

import asyncio
import secrets
import shutil
from contextlib import suppress
from pathlib import Path

import holdfast
from holdfast.chaos.drills.restore import content
from holdfast.chaos.drills.scene import Drill, Scene
from holdfast.chaos.drills.target import LocalTarget
from holdfast.chaos.processes import LocalCluster
from holdfast.cluster.configuration import Member
from holdfast.cluster.recovery import recover
from holdfast.errors import UnavailableError
from holdfast.storage.identity import open_existing

_TOPIC = "orders"
_RECORDS = 20
#: Empty brokers that may found a cluster do so within this many seconds.
_FOUNDING_S = 2.5


class TwoDisksLost(Drill):
    name = "two-disks-lost"
    summary = "after a power cut two of three brokers start on empty disks; they wait, or are told to found"
    needs = frozenset({"local"})

    async def run(self, scene: Scene) -> None:
        with scene.fault("unmount", "n2,n3", "they start empty", recovers=False):
            await _volumes_come_back(scene)
        await scene.until_acked()
        # The load's judge knows one history only, so a second one is founded in another cluster.
        cluster = LocalCluster(scene.directory / "founded-anew", cluster_id="founded-anew")
        try:
            with scene.fault("wipe", "elsewhere", "two empty brokers found a cluster", recovers=False):
                await _survivor_stays_apart(scene, cluster)
        finally:
            await asyncio.to_thread(cluster.kill_all)


async def _volumes_come_back(scene: Scene) -> None:
    """Let two brokers run on empty directories under load, and then on their own again; nothing is lost."""
    target = scene.target
    assert isinstance(target, LocalTarget)
    survivor, *others = target.nodes
    volumes = {node: target.data_dir(node) for node in others}
    await asyncio.gather(*(target.kill(node) for node in target.nodes))
    for node in others:
        target.place(node, scene.directory / f"unmounted-{node}")
        await target.start(node)
    for starting in (others[0], survivor):
        await target.start(starting)
        await scene.until(lambda: all(map(target.status, others)), 30.0, "brokers-start")
        await scene.settle(_FOUNDING_S)
        for node in others:
            status = await asyncio.to_thread(target.status, node, 10.0)
            waits = status is not None and not status.leader_id and not status.history
            scene.require(waits, "founded-unasked", f"{node} does not wait on its empty disk")
    for node in others:
        await target.kill(node)
        target.place(node, volumes[node])
        await target.start(node)
    await target.leader()


async def _survivor_stays_apart(scene: Scene, cluster: LocalCluster) -> None:
    """Make two empty brokers found a cluster; the third keeps the old records, and is recovered with them."""
    survivor, *others = cluster.brokers.values()
    await asyncio.to_thread(cluster.start)
    old = await _publish(cluster.endpoints, b"old")
    async with holdfast.connect(survivor.endpoint, discover=False) as bus:
        await content(bus, _TOPIC)  # a linearizable read: the survivor has all records
    await asyncio.to_thread(cluster.kill_all)
    for broker in others:
        await asyncio.to_thread(shutil.rmtree, broker.data_dir)
        await asyncio.to_thread(broker.start)
    endpoints = [broker.endpoint for broker in others]
    await _found(endpoints)
    await _publish(endpoints, b"new")

    await asyncio.to_thread(survivor.start)
    await scene.until(
        lambda: "another history" in survivor.log_tail(50), 30.0, "histories-mixed", "no refusal"
    )
    await _publish(endpoints, b"later")
    await asyncio.to_thread(cluster.kill_all)

    await asyncio.to_thread(_recover, survivor.data_dir)
    del survivor.env["HOLDFAST_MEMBERS"]
    await asyncio.to_thread(survivor.start)
    async with holdfast.connect(survivor.endpoint, discover=False, connect_timeout=30.0) as bus:
        kept = [value for _, value in (await content(bus, _TOPIC)).get(0, [])]
    scene.require(kept == old, "histories-mixed", f"the survivor has {kept}, not the old records")
    scene.facts["survived"] = len(kept)


async def _found(endpoints: list[str]) -> None:
    """Ask brokers that are starting to found a cluster, until they do."""
    async with asyncio.timeout(30.0):
        while True:
            with suppress(UnavailableError):
                await holdfast.connect(endpoints).found_cluster()
                return
            await asyncio.sleep(0.2)


async def _publish(endpoints: list[str], prefix: bytes) -> list[bytes]:
    values = [b"%s %d" % (prefix, number) for number in range(_RECORDS)]
    async with holdfast.connect(endpoints, connect_timeout=30.0, timeout=30.0) as bus:
        await bus.create_topic(_TOPIC, partitions=1, if_not_exists=True)
        for value in values:
            await bus.publish(_TOPIC, value)
    return values


def _recover(data_dir: Path) -> None:
    with open_existing(data_dir) as (store, _, node_id):
        recover(store.writer(), Member(node_id, directory=secrets.token_bytes(16)), secrets.token_bytes(16))
        store.commit()

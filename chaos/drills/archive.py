"""Defines the drill ``archive``."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import ClassVar

import holdfast
from holdfast.chaos.drills.progress import Progress
from holdfast.chaos.drills.scene import Drill, Scene, Target
from holdfast.chaos.drills.target import LocalTarget
from holdfast.chaos.s3.servers import FileServer, SeaweedFS
from holdfast.errors import DeadlineExceededError

_LATE_GROUP = "latecomers"
_PATIENCE_S = 60.0


class Archive(Drill):
    """Archives the load's topic. The store is SeaweedFS if ``weed`` is installed, and else a file server."""

    name = "archive"
    summary = "kill -9 of leaders and of the object store while a topic is archived and read"
    needs = frozenset({"kill", "wipe", "local"})
    limit_seconds = 240.0
    # With a small quota the log is short, so the emptied broker gets a snapshot without the archived records.
    settings: ClassVar[Mapping[str, str]] = {
        "HOLDFAST_MAINTENANCE_INTERVAL_MS": "200",
        "HOLDFAST_QUOTA_BYTES": str(256 << 20),
        "HOLDFAST_ARCHIVE_CACHE_MIB": "1",
    }

    @asynccontextmanager
    async def around(self, target: Target) -> AsyncIterator[None]:
        assert isinstance(target, LocalTarget)
        folder = target.directory / "s3"
        with SeaweedFS(folder) if shutil.which("weed") else FileServer(folder, 0.03) as self._store:
            for node in target.nodes:
                target.broker(node).env |= self._store.environment
            yield

    async def run(self, scene: Scene) -> None:
        bus = await scene.load.connect()
        await bus.set_archive(self._store.url)
        await bus.change_topic(scene.load.plan.topic, archive_after_ms=50)
        for _ in range(2):
            await _until_archived(scene, bus)
            await scene.restart(await scene.target.leader())
        await _until_archived(scene, bus)
        with scene.fault("kill", "store", "the object store, kill -9"):
            await asyncio.to_thread(self._store.kill)
            await scene.settle(1.0)
            await scene.restart(await scene.target.leader())
            await scene.load.add_member("latecomer", _LATE_GROUP)
            while not (await bus.archive_status()).problem:
                await scene.settle(0.2)
            await scene.until_acked()
            await asyncio.to_thread(self._store.start)
        await _until_archived(scene, bus)
        await scene.restart((await scene.target.followers())[0], wipe=True)

    async def conclude(self, scene: Scene) -> None:
        """Wait until all is archived, so that the final reads of every broker come from the store."""
        bus = await scene.load.connect()
        await _until_archived(scene, bus)
        await scene.until_drained(_LATE_GROUP, _PATIENCE_S)
        report = await bus.verify_archive()
        scene.require(report.ok, "archive-unreadable", str(report.damage))
        scene.facts |= {"archived": report.records, "store": type(self._store).__name__}


async def _until_archived(scene: Scene, bus: holdfast.Client) -> None:
    """Wait until the archive holds as many records as the topic has now."""
    wanted = sum(each.end_offset for each in (await bus.topic(scene.load.plan.topic)).partition_info)
    progress = Progress(_PATIENCE_S)
    while (status := await bus.archive_status()).topics[0].records < wanted:
        if progress.has_stalled(status.topics[0].records):
            raise DeadlineExceededError(f"the archive stood still before {wanted} records: {status}")
        await scene.settle(0.2)

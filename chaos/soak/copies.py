"""Defines the activities that keep records elsewhere: in the archive, on a standby and in backups."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import tempfile
from pathlib import Path

import holdfast
from holdfast.chaos.drills.routing import read_all
from holdfast.chaos.processes import LocalCluster
from holdfast.chaos.soak import broker
from holdfast.chaos.soak.activity import PATIENCE_S, Activity, WrongResultError, connect, require_same


class Archive(Activity):
    """Reads records back once they have left the brokers. Retention deletes the objects of older rounds."""

    name = "archive"

    async def prepare(self) -> None:
        await super().prepare()
        await self.bus.change_topic(self.name, archive_after_ms=1000)

    async def round(self) -> None:
        values = self.values(40)
        await self.bus.publish_many(self.name, values)
        while await self._local_records():
            await self.wait()
        await self.expect(self.name, values)
        if not (report := await self.bus.verify_archive()).ok:
            raise WrongResultError(str(report))

    async def _local_records(self) -> int:
        (partition,) = (await self.bus.topic(self.name)).partition_info
        return partition.records - (await self.bus.archive_status()).topics[0].records


class Standby(Activity):
    """Publishes and reads through a client that knows only the standby, which serves reads from its copy."""

    name = "standby"

    async def round(self) -> None:
        values = self.values(20)
        await self.bus.publish_many(self.name, values)
        await self.expect(self.name, values)


class Backups(Activity):
    """Takes a full and an incremental backup, prunes, and reads the newest records in a restored cluster."""

    name = "backups"
    pause_s = 150.0

    def __init__(self, bus: holdfast.Client, endpoints: list[str], place: Path) -> None:
        super().__init__(bus)
        self._endpoints, self._place = ",".join(endpoints), place

    async def round(self) -> None:
        values = self.values(20)
        await _holdfast("backup", self._place, "--full", "--endpoint", self._endpoints)
        await self.bus.publish_many(self.name, values)
        await _holdfast("backup", self._place, "--keep=1m", "--endpoint", self._endpoints)
        with tempfile.TemporaryDirectory(dir=self._place.parent) as scratch:
            cluster = LocalCluster(Path(scratch), size=1)
            data_dir = cluster.brokers["n1"].data_dir
            await _holdfast("restore", self._place, "--data-dir", data_dir, "--archive", f"{scratch}/archive")
            try:
                await asyncio.to_thread(cluster.start, PATIENCE_S)
                async with connect(cluster.endpoints) as restored:
                    found = [record.value for record in await read_all(restored, self.name)]
            finally:
                cluster.kill_all()
        require_same("the restored cluster", found[-len(values) :], values)


async def _holdfast(*arguments: str | Path) -> None:
    """Run a command in its own process, so that its buffers do not count as the clients' memory."""
    command = [sys.executable, "-m", broker.__name__, *arguments]
    ended = await asyncio.to_thread(subprocess.run, command, capture_output=True, timeout=PATIENCE_S)
    if ended.returncode:
        raise WrongResultError(f"holdfast {arguments[0]} failed: {ended.stderr.decode()}")

"""Moves each broker's data to a volume with limited writes, such as a cloud rents out."""

from __future__ import annotations

import asyncio
import os
import shutil
from contextlib import ExitStack
from pathlib import Path

from holdfast.chaos.disk import Disk
from holdfast.chaos.drills.procedure import STALL_SECONDS
from holdfast.chaos.drills.scene import Scene

#: ``docs/operate/sizing.md`` recommends this throughput.
_BYTES_PER_S = 125_000_000
#: Each flush takes this long for its way through the network, however little it writes.
_FLUSH_SECONDS = 0.002


async def move_to_volumes(scene: Scene, iops: int, mounted: ExitStack) -> list[Disk]:
    """Stop all brokers, and start them again on volumes, which ``mounted`` unmounts."""
    target, index = scene.target, await scene.commit_index()
    for node in target.nodes:
        await scene.until_applied(node, index, STALL_SECONDS)
    await asyncio.gather(*map(target.stop, target.nodes))
    disks = []
    for node in target.nodes:
        point = target.data_dir(node)
        former = point.rename(point.with_suffix(".former"))
        disks.append(disk := mounted.enter_context(Disk(point, point.with_suffix(".disk"))))
        await asyncio.to_thread(_move, former, point)
        disk.slow(_FLUSH_SECONDS)
        disk.throttle(iops, _BYTES_PER_S)
    for node in target.nodes:
        await target.start(node)
    for node in target.nodes:
        await target.until_serving(node, STALL_SECONDS)
    await scene.until_acked(timeout=STALL_SECONDS)
    scene.say(f"the brokers run on volumes with {iops:,} IOPS")
    return disks


def _move(source: Path, target: Path) -> None:
    shutil.copytree(source, target, dirs_exist_ok=True)
    shutil.rmtree(source)
    # Otherwise a broker's first flush would pay for the whole file.
    for file in filter(Path.is_file, target.rglob("*")):
        with file.open("rb") as copy:
            os.fsync(copy.fileno())

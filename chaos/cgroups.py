"""Limits a process's memory and disk reads as a container would, with Linux's cgroups of version 1 or 2.

It creates child groups, and removes them again. It never changes a group that already exists.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

_MOUNT = Path("/sys/fs/cgroup")
_MEMBERSHIP = Path("/proc/self/cgroup")


class Limits(NamedTuple):
    """Holds the memory, which includes the page cache, and the speed of a cloud volume."""

    memory_bytes: int
    reads_per_s: int = 3_000
    bytes_per_s: int = 125_000_000


@dataclass(slots=True)
class Confinement:
    """Holds the groups of one process.

    Attributes:
        groups: the folder of each limit that is in force, by "memory" and "disk".
        missing: the reason for each limit that is not in force.
        disk: the throttled disk, as ``major:minor``.
    """

    groups: dict[str, Path] = field(default_factory=dict)
    missing: dict[str, str] = field(default_factory=dict)
    disk: str = ""

    def prefix(self) -> list[str]:
        """Return the words that run a following command in the groups."""
        files = sorted({shlex.quote(str(group / "cgroup.procs")) for group in self.groups.values()})
        return ["sh", "-c", "".join(f"echo $$ > {file} && " for file in files) + 'exec "$@"', "sh"]

    def reads(self) -> int | None:
        """Count the read operations that have reached the disk, or return None if no group counts them."""
        if (group := self.groups.get("disk")) is None:
            return None
        file = group / ("io.stat" if (group / "io.max").exists() else "blkio.throttle.io_serviced")
        found = re.search(rf"^{self.disk} (?:Read |.*\brios=)(\d+)", file.read_text(), re.MULTILINE)
        return int(found[1]) if found else 0


@contextmanager
def confined(name: str, folder: Path, limits: Limits, parent: Path | None = None) -> Iterator[Confinement]:
    """Create the groups that this machine allows. Their processes must end within the block.

    Args:
        folder: lies on the disk to throttle.
        parent: a group of version 2 to use in place of this process's own group. Version 2 gives controllers
            only to the children of its root, and of groups without processes.
    """
    made = Confinement()
    with ExitStack() as cleanup:
        for limit in ("memory", "disk"):
            try:
                if limit == "memory":
                    above, files = _memory_files(limits, parent)
                else:
                    made.disk = _disk_of(folder)
                    above, files = _disk_files(limits, made.disk, parent)
                group = above / f"holdfast-{os.getpid()}-{name}"
                if not group.exists():
                    group.mkdir()
                    cleanup.callback(group.rmdir)
                for file, value in files.items():
                    (group / file).write_text(value)
                made.groups[limit] = group
            except OSError as error:
                made.missing[limit] = str(error)
        yield made


def _memory_files(limits: Limits, parent: Path | None) -> tuple[Path, dict[str, str]]:
    if parent is None and (own := _own_group("memory")):
        return own, {"memory.limit_in_bytes": str(limits.memory_bytes)}
    return _delegating("memory", parent), {"memory.max": str(limits.memory_bytes)}


def _disk_files(limits: Limits, disk: str, parent: Path | None) -> tuple[Path, dict[str, str]]:
    if parent is None and (own := _own_group("blkio")):
        return own, {
            "blkio.throttle.read_iops_device": f"{disk} {limits.reads_per_s}",
            "blkio.throttle.read_bps_device": f"{disk} {limits.bytes_per_s}",
        }
    throttle = f"{disk} riops={limits.reads_per_s} rbps={limits.bytes_per_s}"
    return _delegating("io", parent), {"io.max": throttle}


def _own_group(controller: str) -> Path | None:
    """Return this process's group for a controller of version 1. The empty name stands for version 2."""
    for line in _MEMBERSHIP.read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controller in controllers.split(","):
            return _MOUNT / controller / path.lstrip("/")
    return None


def _delegating(controller: str, parent: Path | None) -> Path:
    """Return the parent of version 2, or raise OSError if its children would lack the controller."""
    parent = parent or _own_group("")
    if parent is None or controller not in (parent / "cgroup.subtree_control").read_text().split():
        raise OSError(
            f"the cgroup {parent or 'of this process'} gives its children no {controller} controller"
        )
    return parent


def _disk_of(folder: Path) -> str:
    """Return the numbers of the whole disk under a folder, because the kernel throttles no partition."""
    number = folder.stat().st_dev
    device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    return ((device.parent if (device / "partition").exists() else device) / "dev").read_text().strip()

"""Brokers and the clients that load them on processors of their own."""

from __future__ import annotations

import os
import resource
import shutil
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from holdfast.chaos import proc
from holdfast.chaos.drills.scene import Target
from holdfast.chaos.drills.target import LocalTarget


@contextmanager
def apart(target: Target) -> Iterator[None]:
    """Give brokers one half of the processors, this process and those that it starts the other.

    Clients that take the brokers' time would make every broker look overloaded. With a single processor, or
    without ``taskset``, nothing changes.
    """
    tool = shutil.which("taskset")
    if sys.platform == "linux" and isinstance(target, LocalTarget) and tool is not None:
        mine = sorted(os.sched_getaffinity(0))
        middle = len(mine) // 2
        if middle:
            for node in target.nodes:
                target.broker(node).prefix = [tool, "-c", ",".join(map(str, mine[:middle]))]
        os.sched_setaffinity(0, mine[middle:])
        try:
            yield
        finally:
            os.sched_setaffinity(0, mine)
    else:
        yield


class ProcessorClock:
    """Tells how much of the machine's processor time other programs take, from its making on (Linux).

    Args:
        pids: of ours, beside this process and its children.
    """

    def __init__(self, pids: Iterable[int] = ()) -> None:
        self._before = {pid: _seconds_of(pid) for pid in pids}
        self._began = time.monotonic()
        self._busy = _busy_seconds()
        self._ours = _our_seconds()

    def others(self, pids: Iterable[int]) -> float:
        """The share of all processors' time that other programs took.

        Ours are this process, its children that have ended since, and those that are named now.
        """
        elapsed = (time.monotonic() - self._began) * (os.cpu_count() or 1)
        ours = (
            _our_seconds() - self._ours + sum(_seconds_of(pid) - self._before.get(pid, 0.0) for pid in pids)
        )
        return min(1.0, max(0.0, (_busy_seconds() - self._busy - ours) / max(elapsed, 1e-9)))


def _our_seconds() -> float:
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + ended.ru_utime + ended.ru_stime


def _busy_seconds() -> float:
    """Of all processors since the machine's start: all but idle, and waiting for disks."""
    user, nice, system, _, _, irq, softirq, steal = map(
        int, Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:9]
    )
    return (user + nice + system + irq + softirq + steal) / os.sysconf("SC_CLK_TCK")


def _seconds_of(pid: int) -> float:
    try:
        return proc.cpu_seconds(pid)
    except OSError:
        return 0.0  # it has ended by now

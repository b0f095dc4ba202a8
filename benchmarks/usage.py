"""What the processes of a system have used, read from /proc."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable
from dataclasses import dataclass

from holdfast.chaos import proc


@dataclass(frozen=True, slots=True)
class Usage:
    """Sums over all processes of a system; those that ended count through the parent that reaped them.

    Attributes:
        cpu_seconds: user and system time of all threads.
        written_bytes: handed to the disk's cache in memory (``write_bytes`` of /proc/PID/io).
        anonymous_bytes: memory that is no file's (``RssAnon``).
    """

    cpu_seconds: float
    written_bytes: int
    anonymous_bytes: int


def usage(pids: Iterable[int]) -> Usage:
    """The sum over those of the processes that live."""
    cpu, written, anonymous = 0.0, 0, 0
    for pid in pids:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            cpu += proc.cpu_seconds(pid, with_children=True)
            written += proc.written_bytes(pid)
            anonymous += proc.anonymous_bytes(pid)
    return Usage(cpu, written, anonymous)


def processor_seconds(pid: int) -> float:
    """Return the processor time of one live process, more exactly than /proc does."""
    # This is the id that clock_getcpuclockid(3) returns on Linux.
    return time.clock_gettime((~pid << 3) | 2)


def memory(pids: Iterable[int]) -> list[int]:
    """Return the bytes of each process's own memory, without its mapped files."""
    return [usage([pid]).anonymous_bytes for pid in pids]


def proportional_bytes(pids: Iterable[int]) -> int:
    """Memory with shared pages divided among their users (``Pss``), mapped files included.

    Slow: not while measuring.
    """
    total = 0
    for pid in pids:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            total += proc.proportional_bytes(pid)
    return total

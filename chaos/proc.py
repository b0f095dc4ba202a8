"""Reads what a process uses from Linux's /proc. Each function raises ``OSError`` if the process is gone."""

from __future__ import annotations

import os
from pathlib import Path


def anonymous_bytes(pid: int) -> int:
    """Return a process's own memory, without its mapped files."""
    return _number(pid, "status", "RssAnon:") * 1024


def proportional_bytes(pid: int) -> int:
    """Return a process's memory with its mapped files, where a shared page is divided among its users."""
    return _number(pid, "smaps_rollup", "Pss:") * 1024


def read_bytes(pid: int) -> int:
    """Return the bytes that a process has caused to be read from disk."""
    return _number(pid, "io", "read_bytes:")


def written_bytes(pid: int) -> int:
    """Return the bytes that a process has caused to be written to disk."""
    return _number(pid, "io", "write_bytes:")


def cpu_seconds(pid: int, *, with_children: bool = False) -> float:
    """Return a process's processor time. Its children count once it has waited for them."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11 : 15 if with_children else 13])) / os.sysconf("SC_CLK_TCK")


def _number(pid: int, file: str, name: str) -> int:
    for line in Path(f"/proc/{pid}/{file}").read_text().splitlines():
        if line.startswith(name):
            return int(line.split()[1])
    raise ProcessLookupError(f"/proc/{pid}/{file} lacks {name} The process is probably ending.")

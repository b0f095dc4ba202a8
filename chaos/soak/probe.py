"""Looks at running brokers from outside: memory, disk, rows, threads, descriptors and metrics."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

import grpc
import lmdb

from holdfast.chaos import proc
from holdfast.chaos.broker_process import BrokerProcess
from holdfast.chaos.processes import LocalCluster
from holdfast.chaos.soak import heap
from holdfast.chaos.soak.commits import Commits
from holdfast.chaos.soak.heap import Heap
from holdfast.errors import InternalError
from holdfast.storage.definitions import Kind
from holdfast.storage.environment import TABLE_NAMES
from holdfast.storage.port import Table

MB = 1e6
_TIMEOUT_S = 10.0


@dataclass(frozen=True, slots=True)
class NodeSample:
    """One broker at one moment. Sizes in bytes; ``rows`` by table name; ``counts`` of other things.

    The audit trail keeps each change for 90 days, within a bound of its own, so the trail must grow. ``rows``
    therefore leaves out the trail's rows, and ``used`` leaves out the table that has them.
    """

    heap: Heap
    rss_anon: int
    disk: int
    used: int
    free_pages: int
    first_log_index: int
    last_log_index: int
    applied_index: int
    leads: bool
    cpu_s: float
    rows: dict[str, int] = field(default_factory=dict)
    counts: dict[str, int] = field(default_factory=dict)
    commits: Commits = field(default_factory=Commits)


def sample(cluster: LocalCluster, node_id: str) -> NodeSample | None:
    """None while the broker is down or does not answer yet."""
    broker = cluster.brokers[node_id]
    if not broker.running:
        return None
    try:
        status = cluster.status(node_id, timeout=_TIMEOUT_S)
        in_use = heap.ask(int(broker.env[heap.PORT_VARIABLE]), _TIMEOUT_S)
        rss, cpu = broker.rss_anon_bytes(), proc.cpu_seconds(broker.pid)
        disk, free_pages, definitions_bytes, rows = read_tables(environment_of(broker))
        series = _series(broker)
        counts = held_by(broker.pid) | {"metric series": len(series)}
    except grpc.RpcError, OSError, HTTPException, lmdb.Error, InternalError:
        return None  # going down, coming up, or swapping in a snapshot: the next sample will do
    return NodeSample(
        in_use,
        rss,
        disk,
        status.data_bytes - definitions_bytes,
        free_pages,
        status.first_log_index,
        status.last_log_index,
        status.applied_index,
        status.leader_id == node_id,
        cpu,
        rows,
        counts,
        Commits.from_metrics(series),
    )


def environment_of(broker: BrokerProcess) -> Path:
    """The environment in use; another one after each snapshot. Raises OSError without data."""
    return broker.data_dir / (broker.data_dir / "CURRENT").read_text().strip()


def held_by(pid: int) -> dict[str, int]:
    """Count the threads and the file descriptors of a process."""
    return {
        "threads": len(os.listdir(f"/proc/{pid}/task")),
        "descriptors": len(os.listdir(f"/proc/{pid}/fd")),
    }


def files(folder: Path) -> int:
    """Count the files below a folder."""
    return sum(len(names) for _, _, names in os.walk(folder))


def _series(broker: BrokerProcess) -> dict[str, float]:
    with closing(HTTPConnection(broker.env["HOLDFAST_TELEMETRY_PROMETHEUS"], timeout=_TIMEOUT_S)) as page:
        page.request("GET", "/metrics")
        lines = (
            line.decode().rpartition(" ") for line in page.getresponse() if line.startswith(b"holdfast_")
        )
        return {name: float(value) for name, _, value in lines}


def read_tables(path: Path) -> tuple[int, int, int, dict[str, int]]:
    """Return the data file's allocated bytes and free pages, the bytes of its definitions, and its rows."""
    disk = (path / "data.mdb").stat().st_blocks * 512
    rows: dict[str, int] = {}
    # A second process may read an environment that is in use; the lock file sees to it.
    environment = lmdb.open(str(path), readonly=True, create=False, max_dbs=len(TABLE_NAMES), max_readers=512)
    try:
        handles = {name: environment.open_db(name.encode(), create=False) for name in TABLE_NAMES}
        with environment.begin() as txn:
            pages = 2 + _pages(txn.stat())
            for table, handle in handles.items():
                stat = txn.stat(handle)
                rows[table] = stat["entries"]
                pages += _pages(stat)
            definitions = txn.stat(handles[Table.DEFINITIONS.value])
            rows[Table.DEFINITIONS.value] -= _count_changes(txn.cursor(handles[Table.DEFINITIONS.value]))
            extent = environment.info()["last_pgno"] + 1
    finally:
        environment.close()
    return disk, max(0, extent - pages), _pages(definitions) * definitions["psize"], rows


def _count_changes(definitions: lmdb.Cursor) -> int:
    return sum(key[0] == Kind.CHANGE for key in definitions.iternext(values=False))


def _pages(stat: Mapping[str, Any]) -> int:
    pages: int = stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
    return pages

"""Measures one row in a process of its own, so that a release can run it with its own client."""

from __future__ import annotations

import asyncio
import sys
from asyncio.subprocess import PIPE
from importlib import import_module

import msgspec

from benchmarks.handlers.measuring import Result, measure
from benchmarks.handlers.rows import ROWS
from benchmarks.peers.system import Cluster


class _Task(msgspec.Struct):
    application: str
    row: str
    scale: float
    addresses: list[str]
    servers: list[int]


async def measure_apart(cluster: Cluster, application: str, name: str, scale: float) -> Result:
    """Measure a row with the module ``application``. Raise RuntimeError if its process fails."""
    task = _Task(application, name, scale, cluster.addresses(), [pid for n in cluster.pids() for pid in n])
    command = [sys.executable, "-m", __name__, msgspec.json.encode(task).decode()]
    process = await asyncio.create_subprocess_exec(
        *command, stdout=PIPE, env=cluster.client_environment(), start_new_session=True
    )
    try:
        output, _ = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
    if process.returncode:
        raise RuntimeError(f"the worker of the row {name} has failed")
    return msgspec.json.decode(output, type=Result)


async def _carry_out(task: _Task) -> Result:
    row = ROWS[task.row]
    async with import_module(task.application).application(task.addresses, task.row, row) as application:
        return await measure(application, row, task.scale, task.servers)


if __name__ == "__main__":
    sys.stdout.buffer.write(
        msgspec.json.encode(asyncio.run(_carry_out(msgspec.json.decode(sys.argv[1], type=_Task))))
    )

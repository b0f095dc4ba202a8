"""Has one system's orders placed, and reads from PostgreSQL when its worker has billed them."""

from __future__ import annotations

import asyncio
import json
import os
import statistics
import sys
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import psycopg

from benchmarks.peers.processes import Process, until

_PATIENCE_SECONDS = 300.0
#: The invoices are first counted this long after an order, so that the count does not delay the worker.
_UNDISTURBED_SECONDS = 0.2
_COMMITS = """
SELECT CAST(extract(epoch FROM pg_xact_commit_timestamp(xmin)) AS float) FROM {} WHERE number >= {}
ORDER BY number
"""


class Backend(NamedTuple):
    """Holds the address of a system's own servers, and the variables that choose its processes' code."""

    address: str = ""
    variables: Mapping[str, str] = {}


class Trial:
    """Measures one system in a database of its own.

    Attributes:
        samples: the measurements of "flowing", "quiet", "backlog", "idle" and "writers".
    """

    _web: asyncio.subprocess.Process
    _connection: psycopg.Connection[Any]

    def __init__(self, system: str, database: str, url: str, backend: Backend, folder: Path) -> None:
        self.system, self.database, self._url, self._backend = system, database, url, backend
        self._log = folder / f"{database}.log"
        self._workers: list[Process] = []
        self.samples: dict[str, list[float]] = defaultdict(list)

    def figure(self, measure: str) -> float:
        """Return a measure's median. The idle statements are counts in short times, so they have a mean."""
        return (statistics.mean if measure == "idle" else statistics.median)(self.samples[measure])

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Prepare the database, and run the web process during a block."""
        pipe = asyncio.subprocess.PIPE
        self._web = await asyncio.create_subprocess_exec(
            *self._command("web"), stdin=pipe, stdout=pipe, env={**os.environ, **self._backend.variables}
        )
        try:
            await self._ask("prepare")
            with psycopg.connect(self._url.replace("+psycopg", ""), autocommit=True) as self._connection:
                yield
        finally:
            await self.stop()
            await self._web.communicate(b"")

    async def work_off(self, backlog: int) -> float:
        """Place orders while no worker runs, start a worker, and return its invoices a second."""
        await self.stop()
        placed = await self._ask("place", backlog, None)
        self.start("work")
        await self._until_billed(placed)
        commits = self._column(_COMMITS.format("invoices", placed - backlog))
        first = min(commits)
        return float(sum(at > first for at in commits) / (max(commits) - first))

    async def delays(self, orders: int, rate: float) -> list[float]:
        """Place orders at random times, and return each one's milliseconds from commit to commit."""
        placed = await self._ask("place", orders, rate)
        await self._until_billed(placed)
        starts, ends = (
            self._column(_COMMITS.format(table, placed - orders)) for table in ("orders", "invoices")
        )
        return [(end - start) * 1e3 for start, end in zip(starts, ends, strict=True)]

    async def write(self, seconds: float) -> float:
        """Return the concurrent writers' commits a second, once the relay has published their rows."""

        async def is_published() -> bool:
            return not self._column("SELECT id FROM holdfast_outbox LIMIT 1")

        rate = await self._ask("write", seconds)
        await until(is_published, _PATIENCE_SECONDS, f"the outbox of {self.database}", self._workers)
        return float(rate)

    def start(self, role: str) -> None:
        """Start a worker."""
        self._workers.append(Process(self._command(role), self._log, env=self._backend.variables))

    async def stop(self) -> None:
        """Stop the worker, if one runs."""
        if self._workers:
            await self._workers.pop().end()

    def _command(self, role: str) -> list[str]:
        arguments = [role, self.system, self._url, self._backend.address]
        return [sys.executable, "-m", "benchmarks.service.program", *arguments]

    async def _ask(self, *command: object) -> Any:
        assert self._web.stdin is not None
        assert self._web.stdout is not None
        self._web.stdin.write(json.dumps(command).encode() + b"\n")
        if not (answer := await self._web.stdout.readline()):
            raise SystemExit(f"the web process of {self.database} has ended")
        return json.loads(answer)

    async def _until_billed(self, placed: int) -> None:
        async def is_billed() -> bool:
            return bool(self._column("SELECT count(*) FROM invoices")[0] >= placed)

        await asyncio.sleep(_UNDISTURBED_SECONDS)
        await until(is_billed, _PATIENCE_SECONDS, f"the invoices of {self.database}", self._workers)
        if self._column("SELECT number FROM invoices ORDER BY 1") != list(range(placed)):
            raise SystemExit(f"{self.database} has not written exactly one invoice for each order")

    def _column(self, query: str) -> list[Any]:
        return [row[0] for row in self._connection.execute(query)]

"""bad-day."""

from __future__ import annotations

import asyncio
import os
import sqlite3
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from typing import ClassVar

from holdfast import Client
from holdfast.chaos.drills.programs import Programs
from holdfast.chaos.drills.scene import Drill, Scene
from holdfast.errors import DeadlineExceededError
from holdfast.operations.checkup import check_up

#: So many bad orders would fill all 16 slots with their retries.
_BAD = ("fails", "fails slowly", "hangs") * 20
_OUTAGE_SECONDS = 8.0
#: This allows for the outage, a breaker's rest of the same length, and an election.
_LONGEST_WAIT_SECONDS = 30.0


class BadDay(Drill):
    name = "bad-day"
    summary = "workers meet bad records, an outage of their database, a full quota and a killed leader"
    needs = frozenset({"kill"})
    settings: ClassVar[Mapping[str, str]] = {"HOLDFAST_QUOTA_BYTES": str(64 << 20)}
    limit_seconds = 240.0

    def __init__(self) -> None:
        #: When each healthy order was acknowledged, by the clock that all processes share.
        self._acked: dict[str, float] = {}
        self._ordering = True

    async def run(self, scene: Scene) -> None:
        bus, path = await scene.load.connect(), str(scene.directory / "ledger.db")
        await bus.create_topic("orders", partitions=4)
        endpoints = ",".join(scene.target.endpoints.values())
        with closing(sqlite3.connect(path, isolation_level=None)) as database:
            database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE booked (id PRIMARY KEY, at)")

            def booked() -> dict[str, float]:
                return dict(database.execute("SELECT id, at FROM booked"))

            workers = Programs(scene, "holdfast.chaos.members.booking", [endpoints, path])
            ordering = asyncio.create_task(self._order(bus))
            try:
                for name in ("worker1", "worker2"):
                    await workers.start(name)
                await scene.until(lambda: bool(booked()), 30, "workers-start")
                await _break_things(scene, bus, database)
                self._ordering = False
                await ordering
                await scene.until(
                    lambda: self._acked.keys() <= booked().keys(),
                    60,
                    "healthy-are-handled",
                    reached=lambda: len(booked()),
                )
            finally:
                ordering.cancel()
                await workers.end()
            done = booked()
        wait = max(done.get(order, time.monotonic()) - at for order, at in self._acked.items())
        bad = await bus.retries("ledger")
        kept = sum("OperationalError" not in it.errors[-1][1] for it in bad if it.errors)
        scene.facts |= {"healthy": len(self._acked), "unhandled": len(self._acked.keys() - done.keys())}
        scene.facts |= {"bad": kept, "longest_wait_s": round(wait, 1)}
        scene.require(wait <= _LONGEST_WAIT_SECONDS, "healthy-keep-moving", f"an order waited {wait:.1f} s")
        scene.require(kept >= len(_BAD), "bad-are-kept", f"{kept} of {len(_BAD)} bad orders wait for a retry")
        scene.require(not workers.died, "workers-survive", f"see {workers.log_name}: {workers.died}")

    async def _order(self, bus: Client) -> None:
        """Publish healthy orders, and a bad one after every second one until all bad ones are out."""
        bad = list(_BAD)
        while self._ordering:
            order = f"order {len(self._acked)}"
            await bus.publish("orders", order, key=order)
            self._acked[order] = time.monotonic()
            if bad and len(self._acked) % 2 == 0:
                await bus.publish("orders", bad.pop(), key=f"bad {order}")
            await asyncio.sleep(0.03)


async def _break_things(scene: Scene, bus: Client, database: sqlite3.Connection) -> None:
    with scene.fault("bad-records", "workers", "they never get better", recovers=False):
        while len(await bus.retries("ledger")) < len(_BAD):
            await scene.settle(1.0)
        await scene.settle(8.0)
    with scene.fault("outage", "database", "every write times out", recovers=False):
        database.execute("BEGIN EXCLUSIVE")
        await scene.settle(_OUTAGE_SECONDS)
        await _require_finding(scene, bus, "newest error: OperationalError")
        database.execute("ROLLBACK")
    await scene.settle(_OUTAGE_SECONDS)
    await bus.create_topic("ballast", partitions=1)
    with scene.fault("full-quota", ",".join(scene.target.nodes), recovers=False):
        filler = await scene.load.connect()
        while (await bus.status()).accepting_writes:
            with suppress(DeadlineExceededError):  # The brokers refuse the record that no longer fits.
                await filler.publish("ballast", os.urandom(1_000_000), timeout=2)
        await scene.settle(5.0)
        await _require_finding(scene, bus, "it is full")
        await bus.delete_topic("ballast")
        await scene.until_acked()
    await scene.restart(await scene.target.leader())
    await scene.settle(5.0)


async def _require_finding(scene: Scene, bus: Client, cause: str) -> None:
    titles = [finding.title for finding in (await check_up(bus, limit=3)).findings]
    scene.say(f"doctor: {titles}")
    scene.require(any(cause in title for title in titles), "cause-is-named", f"{cause!r} is not in {titles}")

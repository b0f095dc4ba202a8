"""Runs three simulated brokers, of which n2 keeps its data in real files.

While n3 is down, n1 and n2 acknowledge records, and then both go down. After the damage, n2 and n3 start
first, so only the damaged disk can tell them of those records.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, cast

from holdfast import Client, GroupDefinition
from holdfast.chaos.damage.writes import LOCAL, NotingMachine, Writes
from holdfast.chaos.sim.cluster import Alarm, Divergence, SimCluster, SimNode
from holdfast.chaos.sim.environment.disk import SimStore
from holdfast.chaos.sim.services import Front
from holdfast.client.options import ClientOptions
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.cluster.scrub import Scrub
from holdfast.cluster.state.machine import ApplyError
from holdfast.errors import DeadlineExceededError, HoldfastError, StorageError
from holdfast.storage import state_hash
from holdfast.storage.damage import START_OVER
from holdfast.storage.directory_lock import LOCK_NAME
from holdfast.storage.identity import open_store
from holdfast.storage.port import Store, Table
from holdfast.storage.write_ahead import AHEAD_CHANGES

_OPTIONS = ClientOptions(trace_context=False, delivery_timeout=3.0, timeout=3.0, connect_timeout=3.0)

#: The ways in which n2 goes down: killed after a write-ahead record, killed after a commit, or stopped.
ENDINGS = ("kill", "kill-after-commit", "stop")


class _Disk:
    """Gives the simulator a store on real files."""

    cold = None

    def __init__(self, store: Store) -> None:
        self._store = store

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def power_cut(self) -> None:
        self._store.abort()


class _Cluster(SimCluster):
    """Lets n2 exit at an entry that it cannot apply, with the advice that a real broker logs."""

    def turn(self, node: SimNode) -> None:
        try:
            super().turn(node)
        except ApplyError as error:
            if node.node_id != "n2":
                raise
            node.failure = StorageError(f"{error}; {START_OVER}")
            self.crash(node.node_id)


class Scene:
    """Holds the cluster from the moment at which all its brokers are down.

    Attributes:
        files: what n2 has left in its data directory, by relative path.
        acknowledged: the values that the cluster must keep, in order.
        refusal: the error with which n2 has refused to start or has exited.
        writes: compares the rows that the brokers write.
    """

    def __init__(self, folder: Path, ending: str, seed: int) -> None:
        self.data_dir = folder / "n2"
        self.acknowledged: list[bytes] = []
        self.refusal: HoldfastError | None = None
        settings = EngineSettings(max_level=LATEST)
        self.writes = Writes()
        self._has_lost_hash = False
        machine = partial(NotingMachine, self.writes)
        self._sim = sim = _Cluster(3, seed=seed, machine=machine, settings=settings, start=False)
        self._front = Front(sim)
        self._n2 = sim.nodes["n2"]
        self.start("n1", "n2", "n3")
        sim.elect()
        self._run(self._set_up)
        sim.settle()
        self._n2.store.commit()
        sim.crash("n3")
        sim.elect()
        self._run(lambda bus: self._publish(bus, 40, 60))
        if ending == "kill-after-commit":
            self._run(lambda bus: self._publish(bus, 60, 61, padding=AHEAD_CHANGES))
        if ending == "stop" and self._n2.engine is not None:
            self._n2.engine.core.commit_store()
        sim.crash("n1")
        sim.crash("n2")
        self.files = self._read_files()
        self._n2.store.close()
        if ending == "stop":
            self.files = self._read_files()
        # LOCK names its own inode, so each trial must get that inode back.
        self._lock = folder / LOCK_NAME
        os.link(self.data_dir / LOCK_NAME, self._lock)

    def _read_files(self) -> dict[str, bytes]:
        paths = [path for path in self.data_dir.rglob("*") if path.is_file()]
        files = {str(path.relative_to(self.data_dir)): path.read_bytes() for path in paths}
        self._sizes = {name: len(content) for name, content in files.items()}
        return {name: content.rstrip(b"\0") for name, content in files.items()}

    def restore_files(self) -> None:
        """Put the files back as n2 has left them."""
        shutil.rmtree(self.data_dir)
        self.data_dir.mkdir()
        os.link(self._lock, self.data_dir / LOCK_NAME)
        for name, content in self.files.items():
            path = self.data_dir / name
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(content)
            os.truncate(path, self._sizes[name])

    async def _set_up(self, bus: Client) -> None:
        await bus.create_topic("orders", partitions=1, idempotency_ttl_ms=3_600_000)
        await bus.create_group("billing", GroupDefinition(topics=["orders"]))
        await self._publish(bus, 0, 40)
        await bus.publish_later("orders", b"reminder", delay=3600, name="reminder")

    async def _publish(self, bus: Client, first: int, stop: int, padding: int = 20) -> None:
        for number in range(first, stop):
            value = b"order %d " % number + b"x" * padding
            await bus.publish("orders", value, idempotency_key=f"order-{number}")
            if value not in self.acknowledged:
                self.acknowledged.append(value)

    def _run[T](self, work: Callable[[Client], Awaitable[T]], *endpoints: str) -> T:
        process = self._front.process("client")

        async def main() -> T:
            async with process.client(_OPTIONS, endpoints=endpoints) as bus:
                return await work(bus)

        task: asyncio.Task[T] = process.loop.create_task(main())
        if not self._sim.run_until(task.done, 60.0):
            raise DeadlineExceededError("a client's call does not return")
        return task.result()

    def start(self, *node_ids: str) -> None:
        """Start brokers, and note it if n2 refuses."""
        for node_id in node_ids:
            try:
                if node_id == "n2":
                    store = open_store(self.data_dir, "sim", "n2", 1 << 32, map_size=1 << 32)
                    self._n2.store = cast("SimStore", _Disk(store))
                if (node := self._sim.start(node_id)).up:
                    self._front.started(node)
                    self._note_lost_hash(node)
            except HoldfastError as error:
                self.refusal = error
                with suppress(KeyError):  # n2 may have failed before it joined the network.
                    self._sim.crash("n2")

    def _note_lost_hash(self, node: SimNode) -> None:
        """Note it if damage hides a hash that the broker had stored, which then differs by itself."""
        if node is self._n2 and self.acknowledged:
            with suppress(StorageError), node.store.read() as reader:
                self._has_lost_hash = state_hash.read(reader) == state_hash.EMPTY

    def false_alarms(self) -> list[Alarm]:
        """Return the alarms that blame an intact broker, or all if the brokers have written the same rows."""
        has_cause = self.writes.differing or self._has_lost_hash
        return [it for it in self._sim.alarms if not has_cause or (it.has_diverged and it.node_id != "n2")]

    def work(self, number: int) -> None:
        """Let n2 scrub, repeat some publishes as a producer would, and publish one more record."""
        self._sim.run_for(1.0)
        self.scrub()
        with suppress(HoldfastError):  # The brokers that run may be no majority.
            if self._sim.leader() is not None:
                self._run(lambda bus: self._publish(bus, 18, 21))
                self._run(lambda bus: self._publish(bus, number, number + 1))
        self._sim.run_for(0.5)
        if isinstance(self._n2.failure, HoldfastError):
            self.refusal = self._n2.failure

    def scrub(self) -> int:
        """Let n2 read all its rows once, and return the number of damaged ones."""
        if self._n2.engine is None:
            return 0
        scrub = Scrub(self._n2.store, self._n2.engine.repair, rate=1)
        while not scrub.counters.passes:
            scrub.step(0.0)
        self._sim.run_for(0.2)
        return scrub.counters.damaged

    def replace_disk(self) -> None:
        """Follow the advice of a refusal: start n2 on an empty disk."""
        self._sim.crash("n2")
        self._n2.store = SimStore(self._n2.clock, self._sim.world.rng)
        self._n2.failure = None
        self._front.started(self._sim.start("n2"))

    def check_records(self) -> None:
        """Check that n3 serves each acknowledged record once, and in order.

        Raises:
            Divergence: it does not.
        """

        async def replay(bus: Client) -> list[bytes]:
            return [record.value async for record in bus.replay("orders", linearizable=True)]

        self._sim.elect()
        values = self._run(replay, self._front.endpoints[2])
        known = [value for value in values if value in self.acknowledged]
        if known != self.acknowledged:
            raise Divergence(f"n3 serves {len(known)} of {len(self.acknowledged)} acknowledged records")

    def hides_rows(self, tables: list[str]) -> bool:
        """Tell whether n2 only lacks rows in each of these tables, and finds fewer than LMDB has counted."""
        with self._n2.store.read() as ours, self._sim.nodes["n3"].store.read() as theirs:
            for table in map(Table, tables):
                found = set(ours.scan(table))
                if len(found) >= ours.count(table) or not found <= set(theirs.scan(table)):
                    return False
        return True

    def differing_tables(self) -> list[str]:
        """Return the tables in which n2 differs from n3, once all brokers have applied the whole log."""
        self._sim.settle()
        with self._n2.store.read() as ours, self._sim.nodes["n3"].store.read() as theirs:
            shared = (table for table in Table if table not in LOCAL)
            return [table.value for table in shared if list(ours.scan(table)) != list(theirs.scan(table))]

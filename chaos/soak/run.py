"""Starts the brokers of a soak, and runs the load, the activities, the kills and the samples."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Awaitable
from pathlib import Path

from holdfast.chaos import proc
from holdfast.chaos.alarms import find_alarms
from holdfast.chaos.ports import free_ports
from holdfast.chaos.processes import LocalCluster
from holdfast.chaos.s3.servers import FileServer
from holdfast.chaos.soak import applications, copies, heap, probe
from holdfast.chaos.soak.activity import PATIENCE_S, Activity, connect
from holdfast.chaos.soak.broker import LEAK_VARIABLE
from holdfast.chaos.soak.load import Load
from holdfast.chaos.soak.returns import away_and_back
from holdfast.chaos.soak.watch import Watch
from holdfast.client.client import Client
from holdfast.errors import HoldfastError
from holdfast.operations.replicas import compare_replicas

#: The killed broker is in turn the leader, a follower that loses its disk, and a follower that keeps it.
_KILLS = ("leader", "wiped follower", "follower")
SETTINGS = {
    # A small quota makes a short log (8 MiB of quota an entry), so that it is trimmed all the time.
    "HOLDFAST_QUOTA_BYTES": str(2 << 30),
    "HOLDFAST_MAINTENANCE_INTERVAL_MS": "3000",
    # Short-lived clients leave idempotence state behind: it must go within the warm-up. A shorter time would
    # also forget the activities' producers between rounds, which would leave a retry's outcome unknown.
    "HOLDFAST_MAINTENANCE_PRODUCER_IDLE_MS": "120000",
    "HOLDFAST_ARCHIVE_DELETE_AFTER_MS": "60000",
    # A cache that is still filling after the warm-up would look like a leak.
    "HOLDFAST_DELIVERY_BATCH_CACHE_MIB": "1",
    "HOLDFAST_ARCHIVE_CACHE_MIB": "1",
    # The run may share its machine with other work.
    "HOLDFAST_RAFT_HEARTBEAT_MS": "250",
    "HOLDFAST_RAFT_ELECTION_TIMEOUT_MIN_MS": "2000",
    "HOLDFAST_RAFT_ELECTION_TIMEOUT_MAX_MS": "4000",
    "HOLDFAST_SITE": "east",
    "HOLDFAST_TELEMETRY_ENABLED": "true",
    "HOLDFAST_LOG_LEVEL": "warning",
}
BROKER_MODULE = "holdfast.chaos.soak.broker"


def probe_ports() -> dict[str, str]:
    """Reserve the ports at which one broker tells its metrics and its heap, and return their variables."""
    page, heap_port = free_ports(2)
    return {"HOLDFAST_TELEMETRY_PROMETHEUS": f"127.0.0.1:{page}", heap.PORT_VARIABLE: str(heap_port)}


class Soak:
    """One run. Times are seconds since its start.

    Args:
        leak: plant a leak in the standby, which the run must then report.
    """

    def __init__(self, directory: Path, minutes: float, bytes_per_s: float, *, leak: bool = False) -> None:
        self.cluster = LocalCluster(directory, settings=SETTINGS, module=BROKER_MODULE)
        self._planted = {LEAK_VARIABLE: "true"} if leak else {}
        self._directory = directory
        self.seconds = minutes * 60
        self.watch = Watch()
        self.load = Load(self.cluster.endpoints, bytes_per_s)
        self.activities: list[Activity] = []
        self.problems: list[str] = []
        #: Processor seconds of the load generator, per second.
        self.own_cpu = 0.0
        self._began = time.monotonic()
        self._stop = asyncio.Event()

    async def run(self) -> None:
        """Start the object store and the brokers, work until the time is over, and end them."""
        cluster, voters = self.cluster, self.cluster.endpoints
        with FileServer(self._directory / "archive") as store:
            for broker in cluster.brokers.values():
                broker.env |= store.environment | probe_ports()
            try:
                cluster.start(PATIENCE_S)
                west = cluster.start_waiting(
                    PATIENCE_S, site="west", settings=store.environment | probe_ports() | self._planted
                )
                async with connect(voters) as bus:
                    await bus.add_broker(west.node_id, client=west.client_address, peer=west.peer_address)
                    cluster.admit(west.node_id)
                    await bus.set_archive(store.url, wait=PATIENCE_S)
                    async with connect([west.endpoint], discover=False) as standby:
                        self.activities = [
                            applications.KeyedHandler(bus),
                            applications.ExactlyOnce(bus),
                            applications.Routes(bus),
                            applications.Timers(bus),
                            applications.Compaction(bus),
                            applications.Visits(bus, lambda: connect(voters)),
                            copies.Archive(bus),
                            copies.Standby(standby),
                            copies.Backups(bus, voters, self._directory / "backup"),
                        ]
                        await self._work(bus)
            finally:
                cluster.kill_all()
                for alarm in find_alarms(self._directory):
                    self._report(alarm)

    async def _work(self, bus: Client) -> None:
        for activity in self.activities:
            await activity.prepare()
        self._began = time.monotonic()
        asyncio.get_running_loop().call_later(self.seconds, self._stop.set)
        interval = min(180.0, self.seconds / 7)
        worker = asyncio.create_task(self._guard("the worker", bus.run(signals=False)))
        await asyncio.gather(
            self._guard("the load", self.load.run(self._stop)),
            self._guard("the samples", self._sample(max(1.0, min(10.0, self.seconds / 60)))),
            self._guard("the kills", self._returns(bus, interval, min(20.0, interval / 3))),
            *(activity.run(self._stop, self._report) for activity in self.activities),
        )
        bus.stop()
        await worker
        self.own_cpu = proc.cpu_seconds(os.getpid()) / self._now()
        await self._guard("the comparison of the replicas", self._compare_digests(bus))

    async def _guard(self, name: str, work: Awaitable[None]) -> None:
        try:
            await work
        except Exception as error:  # noqa: BLE001  (The verdict fails, but the run may find more.)
            self._report(f"{name} failed: {error!r}")

    def _report(self, problem: str) -> None:
        self.problems.append(f"at {self._now():.0f} s: {problem}")
        say(f"PROBLEM {self.problems[-1]}")

    async def _sample(self, interval_s: float) -> None:
        with self.watch.spool_samples() as note:
            while not self._stop.is_set():
                samples = {}
                for node, broker in self.cluster.brokers.items():
                    if not broker.running and node not in self.watch.restarted:
                        self._report(f"{node} has ended by itself:\n{broker.log_tail()}")
                        self.watch.restarted.add(node)
                        broker.start()
                    if sample := await asyncio.to_thread(probe.sample, self.cluster, node):
                        samples[node] = sample
                        note(self._now(), node, sample)
                self._sample_own(now := self._now())
                self._say_now(now, samples)
                await asyncio.sleep(interval_s)

    def _sample_own(self, now: float) -> None:
        self.watch.client.append((now, heap.measure()))
        counts = {f"client {name}": count for name, count in probe.held_by(os.getpid()).items()}
        counts |= {f"{name} files": probe.files(self._directory / name) for name in ("archive", "backup")}
        for name, count in counts.items():
            self.watch.counts.setdefault(name, []).append((now, count))
        self.watch.published.append((now, float(self.load.published)))

    async def _returns(self, bus: Client, interval_s: float, away_s: float) -> None:
        """Kill always the same broker, so that the memory of the others tells of the whole run.

        To kill a leader, the run first lets that broker lead. Afterwards, it always gives the leadership to
        the voter that followed at first. So both other voters lead, and fill their caches, in the warm-up.
        """
        first = await asyncio.to_thread(self.cluster.wait_leader, PATIENCE_S)
        victim, successor, *_ = (node for node in self.cluster.brokers if node != first)
        self.watch.restarted.add(victim)
        turn, due = 0, interval_s / 2
        while not await self._stopped_before(due):
            kind = _KILLS[turn % len(_KILLS)]
            try:
                if kind == "leader":
                    await self._hand_over(bus, victim)
                    await asyncio.sleep(away_s)  # The leader must have work under way when it dies.
                back = await away_and_back(
                    self.cluster, victim, away_s, wipe=kind == "wiped follower", at=self._now()
                )
                await self._hand_over(bus, successor)
            except HoldfastError as error:
                self._report(error.message)
            else:
                self.watch.returns.append(back)
                say(f"{self._now():.0f} s: {back}")
            turn += 1
            due += interval_s

    async def _hand_over(self, bus: Client, node: str) -> None:
        if await asyncio.to_thread(self.cluster.wait_leader, PATIENCE_S) != node:
            await bus.transfer_leadership(node)

    async def _stopped_before(self, due: float) -> bool:
        """Wait until ``due``; True when the run ends first (a return takes time, so none is begun late)."""
        if self._stop.is_set() or (due + 15.0 > self.seconds and self.watch.returns):
            return True
        try:
            await asyncio.wait_for(self._stop.wait(), max(0.0, due - self._now()))
        except TimeoutError:
            return False
        return True

    async def _compare_digests(self, bus: Client) -> None:
        for row in (await compare_replicas(bus, "", PATIENCE_S)).rows:
            if row.verdict == "differ":
                self._report(f"the replicas of {row.topic}[{row.partition}] differ: {row.shown()}")

    def _now(self) -> float:
        return time.monotonic() - self._began

    def _say_now(self, now: float, samples: dict[str, probe.NodeSample]) -> None:
        if len(self.watch.client) % 12:
            return
        parts = [
            f"{node} heap {each.heap.used / 1e6:.0f} disk {each.disk / 1e6:.0f} MB"
            for node, each in samples.items()
        ]
        own = self.watch.client[-1][1].used / 1e6
        say(
            f"{now:.0f} s: published {self.load.published:,}; {'; '.join(parts)}; load generator {own:.0f} MB"
        )
        say(f"rounds passed: {progress(self.activities)}")


def progress(activities: list[Activity]) -> str:
    """Tell how many rounds of each activity have passed."""
    return ", ".join(f"{each.name} {each.passed}/{each.rounds}" for each in activities)


def say(text: str) -> None:
    print(f"soak: {text}", flush=True)

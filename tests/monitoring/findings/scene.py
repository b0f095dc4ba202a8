"""Runs real brokers in the test's process, on a clock that can skip, for the rows of the table."""

import asyncio
import shlex
import time
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import NamedTuple

import holdfast
from holdfast.chaos.ports import free_ports
from holdfast.cli.run import run
from holdfast.client.model.clock import Clock
from holdfast.errors import UnavailableError
from holdfast.operations.checkup import check_up
from holdfast.rpc.node.loop_lag import LoopLag
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.services.monitoring.commit_times import CommitTimes
from holdfast.rpc.settings import make
from holdfast.rpc.telemetry import source
from holdfast.storage import journal
from tests.support import prometheus
from tests.support.brokers import until_all_vote
from tests.support.clocks import SkippingClock
from tests.support.steady_machine import steady_machine
from tests.support.waiting import eventually

ROWS = []
#: A finding has to begin or end within this many real seconds.
_PATIENCE = 45


class Row(NamedTuple):
    play: object
    kind: str
    alerts: tuple[str, ...]
    status: int
    minutes: int


def row(kind, *alerts, status=0, minutes=8):
    """Declare a row: an async generator that causes a finding, yields once, and then follows the advice.

    Args:
        kind: of the finding, which the ``yield`` returns after its printed command has run.
        alerts: all that the same cause raises, without the prefix "Holdfast".
        minutes: the alerts fire within this time after the finding.
        status: the exit status of the printed command.
    """
    return lambda play: ROWS.append(Row(play, kind, alerts, status, minutes))


class _BrokerClock(SkippingClock, Clock):
    """Serves brokers and the client. ``wrong`` is the number of seconds by which its wall time is ahead."""

    wrong = 0.0

    def wall_us(self):
        return super().wall_us() + int(self.wrong * 1e6)

    def time(self):
        return self.monotonic()

    def now(self):
        return datetime.fromtimestamp(self.wall_us() / 1e6, UTC)


class Scene(AsyncExitStack):
    """Holds the brokers and the operator's client ``bus``. With ``scraped``, the brokers have metrics."""

    def __init__(self, folder, monkeypatch, *, scraped=False):
        super().__init__()
        self.scraped, self.scrapes = scraped, []
        #: ``watch`` awaits this function before each scrape, so that traffic or trouble goes on.
        self.meanwhile = None
        #: Service discovery does not know these brokers.
        self.undiscovered = set()
        #: Each broker has waited for a processor for this many seconds.
        self.starved_s = 0.0
        self.folder, self.patch, self.clock = folder, monkeypatch, _BrokerClock()
        self.brokers, self.settings, self.security, self.endpoints = {}, {}, {}, []
        self.push_async_callback(self._stop_all)
        lasting = self.enter_context(monkeypatch.context())
        lasting.chdir(folder)
        # A commit during which the clock skips would count as slow.
        lasting.setattr(CommitTimes, "take", lambda _: None)
        steady_machine(lasting, lambda: self.starved_s)
        # The brokers share their event loop with the test, which keeps that loop busy.
        lasting.setattr(LoopLag, "watch", lambda _: asyncio.sleep(0))
        lasting.setattr(source, "_wall_us", self.clock.wall_us)

    async def begin(self, size=1, **settings):
        """Found a cluster with the topic `orders`, and return the client."""
        members = {f"n{at + 1}": free_addresses() for at in range(size)}
        for node_id, own in members.items():
            await self.start(node_id, **_listening(own), members=members, **settings)
        for broker in self.brokers.values():
            await broker.wait_ready(60)
        await until_all_vote(list(self.brokers.values()))
        above = 3 if self.security else 0
        self.endpoints = [f"127.0.0.1:{int(it['client'].split(':')[1]) + above}" for it in members.values()]
        self.bus = await self.connect()
        await self.bus.create_topic("orders", partitions=1)
        self.scrape()
        return self.bus

    async def connect(self, **options):
        bus = holdfast.connect(self.endpoints, **self.security | options)
        bus.clock = self.clock
        return await self.enter_async_context(bus)

    async def work(self, handler, topics="orders", **options):
        """Start a worker of the group `billing`, and return the function that stops it."""
        worker = await self.connect()
        worker.subscriber(topics, group="billing", **options)(handler)
        running = asyncio.create_task(worker.run(signals=False))

        async def stop():
            worker.stop()
            await running

        self.push_async_callback(stop)
        await eventually(lambda: worker.ready)
        return stop

    async def start(self, node_id, **changes):
        """Start or restart a broker, with some of its settings changed."""
        if node_id in self.brokers:
            await self.stop(node_id)
        first = {"data_dir": self.folder / node_id, "maintenance": {"interval_ms": 100}}
        if self.scraped:
            first["telemetry"] = {"enabled": True, "prometheus": f"127.0.0.1:{free_ports(1)[0]}"}
        self.settings[node_id] = settings = self.settings.get(node_id, first) | changes
        self.brokers[node_id] = broker = Broker(make(node_id=node_id, **settings), clock=self.clock)
        await broker.start()

    async def add(self, node_id, **settings):
        """Start an empty broker, and add it to the cluster."""
        own = free_addresses()
        advertised = {"advertise": own["client"], "peer_advertise": own["peer"]}
        await self.start(node_id, **_listening(own), **advertised, join=True, **settings)
        await self.bus.add_broker(node_id, **own)
        self.endpoints.append(own["client"])

    async def stop(self, node_id):
        await self.brokers.pop(node_id).stop()

    async def until_all_answer(self):
        """Wait until all three brokers are linked to the leader, and answer the client."""
        # The client's own channel to a broker can reconnect later than the leader's link does.
        await eventually(
            self.bus.cluster_health, lambda it: it.may_fail == 1 and all(b.info for b in it.brokers)
        )

    async def follower(self):
        leader = (await eventually(self.bus.cluster_health, lambda it: it.leader_id)).leader_id
        return max(self.brokers.keys() - {leader})

    def node(self, node_id="n1"):
        return self.brokers[node_id]._services.node

    def set_usage(self, node_id, **figures):
        """Let a broker's store report other figures, until ``patch.undo()``."""
        store = self.brokers[node_id].store
        usage = store.usage
        self.patch.setattr(store, "usage", lambda: replace(usage(), **figures))

    async def back_up(self):
        """Take the first backup, and wait until the broker has stored its time, so the clock may skip."""
        await self.bus.backup(self.folder / "backups")

        def stored():
            with self.brokers["n1"].store.read() as reader:
                return journal.read_backup(reader)

        await eventually(stored)

    def skip(self, seconds):
        self.clock.skipped += seconds

    def scrape(self):
        """Store what Prometheus would read from each broker now, as the next of its scrapes."""
        if not self.scraped:
            return
        found = {}
        for node_id in self.settings.keys() - self.undiscovered:
            page = None
            if node_id in self.brokers:
                telemetry = self.brokers[node_id]._telemetry
                telemetry._read._last = None  # The cache follows the real time.
                page = telemetry.text()
            found |= prometheus.parse(node_id, page)
        # The clock of promtool begins at 0.
        shift = len(self.scrapes) * prometheus.STEP_S - self.clock.wall_us() / 1e6
        self.scrapes.append({name: it + shift * ("_timestamp_" in name) for name, it in found.items()})

    async def watch(self, minutes):
        """Let time pass, with a scrape every 15 seconds.

        Several brokers would take a skip for a failure of their leader, so their clock does not skip.
        """
        for _ in range(int(minutes * 60 / prometheus.STEP_S)):
            for _ in range(5 if len(self.settings) == 1 else 0):
                self.skip(prometheus.STEP_S / 5)
                # Timers fire, and the heartbeats that they send arrive, before the next skip.
                await asyncio.sleep(0.002)
                await self.bus.status()
            if self.meanwhile is not None:
                await self.meanwhile()
            self.scrape()

    async def firing(self, *more_rules):
        """Return the times at which each alert has fired, in seconds from the first scrape."""
        return await asyncio.to_thread(prometheus.firing, self.scrapes, self.folder, more_rules)

    async def run(self, line, status=0):
        """Run a command line as printed, against this cluster."""
        with self.patch.context() as patch:
            patch.setenv("HOLDFAST_ENDPOINTS", ",".join(self.endpoints))
            for name, path in self.security.items():
                patch.setenv(f"HOLDFAST_{name.upper()}", str(path))
            assert await asyncio.to_thread(run, shlex.split(line)[1:]) == status, line

    async def doctor(self, until):
        """Return the findings by kind, once ``until`` accepts them. Time passes faster with one broker."""
        deadline = time.monotonic() + _PATIENCE
        while time.monotonic() < deadline:
            # After a broker's restart, the client's channel refuses calls until it has reconnected.
            found = (await eventually(self._check_up)).findings
            if until(by_kind := {each.kind: each for each in found}):
                return by_kind
            self.skip(5 if len(self.settings) == 1 else 0)
            await asyncio.sleep(0.03)
        raise AssertionError(found)

    async def _check_up(self):
        with suppress(UnavailableError):
            return await check_up(self.bus, limit=50, whole=True, timeout=5)

    async def _stop_all(self):
        for node_id in list(self.brokers):
            await self.stop(node_id)


def free_addresses():
    (port,) = free_ports(1, run=4)
    return {"client": f"127.0.0.1:{port}", "peer": f"127.0.0.1:{port + 1}"}


def _listening(own):
    return {"listen": own["client"], "peer_listen": own["peer"]}

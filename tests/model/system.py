"""Runs a broker's services, real clients and the HTTP API in one thread, in virtual time.

The log is that of ``TestBus``: one node applies each operation at once. Everything above the log is what a
broker runs. Routes and retention run only when a step says so, so that a route can fall behind.
"""

import asyncio
import logging
from contextlib import contextmanager
from functools import cache
from random import Random
from typing import get_args

import httpx

from holdfast import Client
from holdfast.chaos.sim.environment.loop import Loops
from holdfast.chaos.sim.environment.world import World
from holdfast.client.options import ClientOptions
from holdfast.client.transport.effects import Effects
from holdfast.rpc.features.archive.bucket import MemoryBucket
from holdfast.rpc.features.archive.engine import Archive
from holdfast.rpc.features.archive.jobs import ArchiveChecking, Archiving
from holdfast.rpc.node.topology import Topology
from holdfast.rpc.process.node_services import NodeServices
from holdfast.rpc.runtime.node import Node
from holdfast.rpc.settings import Settings
from holdfast.storage import archive, topics
from holdfast.testing.broker import NODE_ID, LocalBroker
from holdfast.testing.channel import LocalChannel
from holdfast.testing.clock import VirtualClock
from holdfast.testing.services import LocalEngine
from holdfast.web.app import create_app
from holdfast.web.settings import Settings as WebSettings
from holdfast.web.visitors import Bus

#: A step that takes more virtual seconds than this hangs.
PATIENCE = 300
#: Clients need an address, although their channels open no socket.
ADDRESS = "model.invalid:7450"


class SlowBucket(MemoryBucket):
    latency = 0.01

    async def before(self, method, name):
        await asyncio.sleep(self.latency)
        await super().before(method, name)


class System:
    """Holds one broker, a client ``bus``, and an HTTP client ``http``."""

    def __init__(self):
        self._world, self._random = World(1), Random(1)
        self._loops = Loops(self._world)
        self._loop = self._loops.loop("model")
        self.clock = VirtualClock()
        self.bucket = SlowBucket()
        self._log = LocalBroker(self.clock)
        #: All channels share this list, so they reach the new services after a restart.
        self._handlers = []
        self.run(self._open())

    def run(self, work):
        """Let virtual time pass until a coroutine ends, and return its result."""
        world, task = self._world, self._loop.create_task(work)
        deadline = world.now + PATIENCE
        with logged(logging.ERROR, "holdfast.rpc") as errors:
            self._loops.run_ready()
            while not task.done():
                assert world.next_time() < deadline, f"the step hangs: {task}"
                world.now = max(world.now, world.next_time())
                self.clock.move(world.now)
                world.run_due()
                self._loops.run_ready()
        result = task.result()
        assert not errors
        assert not self._loops.errors
        return result

    def close(self):
        self.run(self.bus.close())
        self._loop.bury()

    def connect(self):
        """Return a new client, which is not open yet."""
        effects = Effects(
            channel=lambda *_: LocalChannel(self._handlers, lambda _: None, lambda: asyncio.sleep(0)),
            jitter=self._random.random,
            producer_id=lambda: self._random.randrange(1, 1 << 63),
            transaction_id=lambda: self._random.randbytes(16),
            wall_us=self.clock.wall_us,
            look_seconds=0,
        )
        return Client([ADDRESS], ClientOptions(), effects=effects)

    async def run_job(self, kind):
        """Run one of the leader's jobs until it has nothing left to do."""
        (job,) = (each for each in self._services.leader_jobs.jobs if isinstance(each, kind))
        while True:
            before, pause = self._log.index, await job.run_once()
            if self._log.index == before and pause > 0.5:
                return
            await asyncio.sleep(min(pause, 0.1))

    async def archive(self, *topics):
        """Move all records of some topics to the archive."""
        await self.node.submit(await self.node[Archive].prepare("/archive"), 5, None)
        await self.run_job(ArchiveChecking)
        for topic in topics:
            await self.bus.change_topic(topic, archive_after_ms=1)
        await asyncio.sleep(0.01)
        await self.run_job(Archiving)

    def newest_object(self, topic):
        """Return the name of the object with a topic's last chunk, or None if there is no such object."""
        with self.node.store.read() as reader:
            chunks = list(archive.chunks_from(reader, topics.find(reader, topic).id, 0))
            return archive.object_of(reader, chunks[-1]).name if chunks and not chunks[-1].is_gap else None

    async def restart(self):
        """Replace all services and jobs, so that only the stored state is left."""
        await self._services.close(0.0)
        self._engine.close()
        self._log.restart()
        self._start_services()

    async def _open(self):
        self._start_services()
        self.bus = self.connect()
        await self.bus.start()

        async def find_bus():
            return self.bus

        _console().dependency_overrides[get_args(Bus)[1].dependency] = find_bus
        _console().state.stopping = asyncio.Event()
        self.http = httpx.AsyncClient(transport=httpx.ASGITransport(_console()), base_url="http://localhost")

    def _start_services(self):
        log, settings = self._log, Settings(node_id=NODE_ID)
        self._engine = engine = LocalEngine(log)
        topology = Topology(settings)
        topology.follow(lambda: log.configuration)
        self.node = Node(
            settings,
            topology,
            log.store,
            engine.bridge,
            engine,
            log.times,
            "test",
        )
        self._services = NodeServices(self.node, open_bucket=lambda _: self.bucket)
        self._handlers[:] = self._services.handlers


@contextmanager
def logged(level=logging.WARNING, name="holdfast.client"):
    """Collect the messages that a logger and its children get."""
    messages, handler = [], logging.Handler(level)
    handler.emit = lambda record: messages.append(handler.format(record))
    logging.getLogger(name).addHandler(handler)
    try:
        yield messages
    finally:
        logging.getLogger(name).removeHandler(handler)


@cache
def _console():
    return create_app(WebSettings(endpoints=[ADDRESS]))

"""Runs three simulated brokers and real clients in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

from holdfast import Record, RejectRecord, subscriber
from holdfast.chaos.sim.cluster import Asked, SimCluster
from holdfast.chaos.sim.services import ClientProcess, Front
from holdfast.client.options import ClientOptions
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.cluster.state.machine import StateMachine

OPTIONS = ClientOptions(trace_context=False, delivery_timeout=5.0, timeout=3.0, connect_timeout=3.0)


class _Answers(Asked):
    def __init__(self):
        self.errors = []

    def ended(self, done):
        self.errors.append(done.error)


class Stage:
    """A cluster with services; ``run`` runs a client program to its end."""

    def __init__(
        self,
        seed: int = 1,
        level: int = LATEST,
        nodes: int = 3,
        engine: EngineSettings | None = None,
        **front: Any,
    ) -> None:
        self.sim = SimCluster(
            nodes,
            seed=seed,
            machine=StateMachine,
            settings=replace(engine or EngineSettings(), max_level=level),
        )
        self.front = Front(self.sim, **front)
        self.sim.elect()

    def program(self, name: str = "c") -> ClientProcess:
        return self.front.process(name)

    def start(self, node_id: str) -> None:
        self.front.started(self.sim.start(node_id))

    def commit(self, op: bytes) -> None:
        """Commit an operation through the engine, which takes one also at a level that serves no clients."""
        leader = self.sim.elect()
        token = _Answers()
        leader.engine.propose(op, token, self.sim.world.now + 5)
        assert self.sim.run_until(lambda: token.errors == [None])

    def until(self, task: asyncio.Task[Any], limit: float = 60.0) -> Any:
        assert self.sim.run_until(task.done, limit), task
        return task.result()

    def run(self, work: Coroutine[Any, Any, Any], process: ClientProcess, limit: float = 60.0) -> Any:
        return self.until(process.loop.create_task(work), limit)


def play(story, level=LATEST):
    """Run ``story(bus, worker)``, in which ``async with worker(...)`` gives the values that it handles."""
    stage = Stage(level=level)
    process = stage.program()

    @asynccontextmanager
    async def worker(topics, **options):
        seen = []

        @subscriber(topics, group="g", **options)
        async def bill(record: Record):
            seen.append(record.value.decode())
            if record.value == b"bad":
                raise RejectRecord("bad")

        async with process.client(OPTIONS) as own:
            own.include(bill)
            running = asyncio.ensure_future(own.run(signals=False))
            await asyncio.wait([running], timeout=4)
            if running.done():
                running.result()
            yield seen
            own.stop()
            await asyncio.wait_for(running, 2)

    async def main():
        async with process.client(OPTIONS) as bus:
            for topic in ("a", "b"):
                await bus.create_topic(topic, partitions=2)
            await story(bus, worker)

    try:
        stage.run(main(), process, 200.0)
    finally:
        stage.front.close()

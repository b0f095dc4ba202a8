"""Runs a share of a fleet's clients in one process, for any system.

The process reads orders from its input, and writes lists of notes to its output, each as a line of JSON.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import os
import random
import sys
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, Literal, Protocol, runtime_checkable

import msgspec
import uvloop

from holdfast.chaos.fleet import messages
from holdfast.chaos.fleet.messages import (
    ORDER_SECONDS,
    Answer,
    Call,
    Event,
    Failure,
    Lag,
    Note,
    Order,
    Plan,
    Stopping,
)
from holdfast.chaos.fleet.shape import Feed, Group
from holdfast.rpc.node.descriptors import raise_limit

#: A failed call is retried after this many seconds.
RETRY_SECONDS = 0.1
_FAILING_SHARE = 0.01
_CALL_SECONDS = 0.005
#: A job takes between these seconds. It must end before a partition's handover times out, after 30 s.
_JOB_SECONDS = (4.0, 20.0)
#: Jobs come often enough to keep this share of their groups' members busy.
_BUSY_SHARE = 0.75
_KEYS_OF_FEED = 4
_VALUE_BYTES = 200
_TICK_SECONDS = 0.1


class PlannedError(Exception):
    """Fails the first attempt of an event."""


class Handle(Protocol):
    async def __call__(self, group: str, value: bytes, *, attempt: int, partition: int, offset: int) -> None:
        """Do the work of a record."""


class Worker(Protocol):
    """Is a client with a handler for each of its groups."""

    @property
    def is_ready(self) -> bool:
        """Tell whether the worker is in all its groups."""

    async def run(self) -> None:
        """Connect, and handle records until the worker has stopped."""

    def stop(self, grace: float) -> None:
        """Begin no further call, and cancel those that still run after ``grace`` seconds."""


class Publisher(Protocol):
    """Is a client that publishes single events."""

    async def connect(self) -> None: ...

    async def run(self) -> None:
        """Do the publisher's background work, if it has any."""

    async def publish(self, topic: str, key: str, value: bytes) -> None:
        """Return when the event is durable. Events of one key keep the order of these calls."""


@runtime_checkable
class Gatherer(Protocol):
    """Is a publisher that can accept events while all brokers are down."""

    def gather(self, topic: str, key: str, value: bytes) -> None:
        """Commit an event to an outbox, whose relay publishes it when it can."""


class Clients(Protocol):
    """Makes the clients of one system."""

    def worker(self, name: str, groups: Sequence[Group], handle: Handle) -> Worker: ...

    def publisher(self, number: int) -> Publisher: ...

    async def drain_input(self) -> None:
        """Return when the client library has passed on all that it has received so far."""


class Host:
    """Carries out the orders for one process."""

    def __init__(self, plan: Plan, clients: Clients) -> None:
        self._plan, self._clients = plan, clients
        numbers = range(plan.number, plan.shape.publishers, plan.processes)
        self._publishers = {number: clients.publisher(number) for number in numbers}
        self._workers: dict[str, tuple[Worker, asyncio.Task[None]]] = {}
        self._notes: list[Note | Answer] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._publishes: set[asyncio.Task[None]] = set()
        self._flows: dict[str, asyncio.Task[None]] = {}
        self._jobs_are_over = asyncio.Event()
        self._numbers = itertools.count()
        self._random = random.Random(f"{plan.seed}/{plan.number}")

    async def serve(self) -> None:
        """Obey one order after another, until the input ends."""
        lines = asyncio.StreamReader(limit=1 << 20)
        protocol = asyncio.StreamReaderProtocol(lines)
        await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
        self._spawn(self._tick())
        while line := await lines.readline():
            try:
                await asyncio.wait_for(self._obey(msgspec.json.decode(line, type=Order)), ORDER_SECONDS)
                self._notes.append(Answer(is_done=True))
            except TimeoutError:
                self._notes.append(Answer(is_done=False))
            self._send_notes()

    async def _obey(self, order: Order) -> None:
        shape = self._plan.shape
        match order:
            case messages.StartPublishers():
                for publisher in self._publishers.values():
                    await publisher.connect()
                    self._spawn(publisher.run())
                for feed in self._own(shape.feeds("events")):
                    await self._publish(feed, self._draw_event(feed, time.monotonic()))
            case messages.StartWorkers(numbers, version):
                for number, name in self._names(numbers, version).items():
                    worker = self._clients.worker(name, shape.workers[number], self._handler(name))
                    self._workers[name] = worker, self._spawn(worker.run())
                    # Real workers have their own processes, so one's start must not hold up the others.
                    await asyncio.sleep(0)
            case messages.StopWorkers(numbers, version, grace):
                stopping = {name: self._workers.pop(name) for name in self._names(numbers, version).values()}
                for name, (worker, _) in stopping.items():
                    self._notes.append(Stopping(name, asyncio.get_running_loop().time() + grace))
                    worker.stop(grace)
                await _all_ended([task for _, task in stopping.values()])
            case messages.AwaitMembers():
                while not all(worker.is_ready or task.done() for worker, task in self._workers.values()):
                    await asyncio.sleep(_TICK_SECONDS)
            case messages.AwaitPublishes():
                await _all_ended(list(self._publishes))
            case messages.SetRate(rate, to_outboxes):
                draw = self._draw_gathered_event if to_outboxes else self._draw_event
                self._set_flow("events", rate, draw, time.monotonic())
            case messages.SetJobs(flowing):
                (self._jobs_are_over.clear if flowing else self._jobs_are_over.set)()
                mean_seconds = sum(_JOB_SECONDS) / 2
                topics = len({feed.topic for feed in shape.feeds("jobs")})
                rate = flowing * _BUSY_SHARE * topics * shape.members_per_group / mean_seconds
                # The flow begins in the past, so that the members are busy from the start.
                self._set_flow("jobs", rate, self._draw_job, time.monotonic() - mean_seconds)

    def _own(self, feeds: list[Feed]) -> list[Feed]:
        return [feed for feed in feeds if feed.publisher in self._publishers]

    def _names(self, workers: list[int], version: int) -> dict[int, str]:
        plan = self._plan
        return {each: f"w{each}.v{version}" for each in workers if each % plan.processes == plan.number}

    def _set_flow(
        self, kind: Literal["events", "jobs"], rate: float, draw: Callable[[Feed, float], Event], since: float
    ) -> None:
        """Publish this process's share of a rate, without waiting for the answers.

        Events come at random times. Jobs come evenly, so that even a small fleet always runs some.
        """
        feeds = self._plan.shape.feeds(kind)
        own = self._own(feeds)

        async def flow() -> None:
            due = since
            while True:
                gap = self._random.expovariate(1) if kind == "events" else 1
                due += gap * len(feeds) / (rate * len(own))
                if (early := due - time.monotonic()) > 0:
                    await asyncio.sleep(early)
                feed = self._random.choice(own)
                task = self._spawn(self._publish(feed, draw(feed, due)))
                self._publishes.add(task)
                task.add_done_callback(self._publishes.discard)

        if kind in self._flows:
            self._flows.pop(kind).cancel()
        if rate and own:
            self._flows[kind] = self._spawn(flow())

    def _draw_event(self, feed: Feed, due: float) -> Event:
        key = f"{feed.publisher}-{self._random.randrange(_KEYS_OF_FEED)}"
        return Event(feed.topic, key, next(self._numbers), due, fails=self._random.random() < _FAILING_SHARE)

    def _draw_gathered_event(self, feed: Feed, due: float) -> Event:
        event = self._draw_event(feed, due)
        # These events need their own keys, because a direct publish overtakes the rows of an outbox.
        return msgspec.structs.replace(event, key=f"{event.key}-gathered", is_gathered=True)

    def _draw_job(self, feed: Feed, due: float) -> Event:
        number, seconds = next(self._numbers), self._random.uniform(*_JOB_SECONDS)
        return Event(feed.topic, f"{feed.publisher}-{number}", number, due, job_seconds=seconds)

    async def _publish(self, feed: Feed, event: Event) -> None:
        value = msgspec.json.encode(event).ljust(_VALUE_BYTES)
        publisher = self._publishers[feed.publisher]
        if event.is_gathered:
            assert isinstance(publisher, Gatherer), "this system has no outbox"
            publisher.gather(event.topic, event.key, value)
        else:
            await publisher.publish(event.topic, event.key, value)
        self._notes.append(event)

    def _handler(self, worker: str) -> Handle:
        async def handle(group: str, value: bytes, *, attempt: int, partition: int, offset: int) -> None:
            event, began = msgspec.json.decode(value, type=Event), time.monotonic()
            outcome: Literal["done", "failed", "cancelled"] = "cancelled"
            try:
                await self._work(event)
                outcome = "failed" if event.fails and attempt == 1 else "done"
            finally:
                ended = time.monotonic()
                self._notes.append(Call(event, group, worker, partition, offset, began, ended, outcome))
            if outcome == "failed":
                raise PlannedError

        return handle

    async def _work(self, event: Event) -> None:
        if not event.job_seconds:
            await asyncio.sleep(_CALL_SECONDS)
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(event.job_seconds):
                await self._jobs_are_over.wait()

    async def _tick(self) -> None:
        while True:
            due = time.monotonic() + _TICK_SECONDS
            await asyncio.sleep(_TICK_SECONDS)
            await self._clients.drain_input()
            now = time.monotonic()
            self._notes.append(Lag(now, max(0.0, now - due)))
            self._send_notes()

    def _send_notes(self) -> None:
        sys.stdout.buffer.write(msgspec.json.encode(self._notes) + b"\n")
        sys.stdout.buffer.flush()
        self._notes.clear()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task whose error becomes a note."""

        def ended(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            if not task.cancelled() and (error := task.exception()) is not None:
                self._notes.append(Failure(time.monotonic(), repr(error)))

        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(ended)
        return task


async def _all_ended(tasks: Sequence[asyncio.Task[None]]) -> None:
    if tasks:
        await asyncio.wait(tasks)


def main(make_clients: Callable[[Plan], Clients]) -> None:
    """Serve the plan that the command line has as its last argument."""

    async def serve() -> None:
        plan = msgspec.json.decode(sys.argv[-1], type=Plan)
        await Host(plan, make_clients(plan)).serve()
        os._exit(0)  # Whoever gave the orders has ended, and its brokers with it.

    # This process stands for many, and a collection of all its garbage would stop them together.
    gc.set_threshold(20_000, 5, 1_000)
    raise_limit()
    uvloop.run(serve())

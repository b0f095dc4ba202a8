"""Runs workers on simulated brokers, and notes their calls and messages."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import dataclass
from typing import NamedTuple

from holdfast import Record, Retry, subscriber
from holdfast.client.consuming.group_stream import GroupStream
from holdfast.cluster.delivery.group.shared import ack_interval
from tests.support.sim_stage import OPTIONS, Stage

#: A call takes this many seconds, which is a whole number of the simulator's steps.
CALL = 5 / 1024


class Call(NamedTuple):
    worker: int
    value: int
    key: bytes | None
    attempt: int
    began: float
    ended: float


@dataclass
class Worker:
    process: object
    bus: object = None
    task: asyncio.Task | None = None


class Scene:
    """Holds a topic, the workers of one group, and an operator's client."""

    def __init__(self, monkeypatch, *, partitions=4, has_stocks=True, nodes=1):
        monkeypatch.undo()
        if not has_stocks:
            monkeypatch.setattr(ack_interval, "_BACKLOG_MS", 0)
        self.stage = Stage(nodes=nodes)
        self.calls: list[Call] = []
        self.workers: list[Worker] = []
        #: The seconds of the calls for some records, and the records that kill their workers.
        self.seconds: dict[int, float] = {}
        self.killers: set[int] = set()
        #: If true, the calls block their event loop.
        self.blocks = False
        self.crashes = self.published = self.most_held = 0
        self.messages = Counter()
        #: The number of calls that had ended when each Settle with acks was sent.
        self.ended_at_acks: list[int] = []
        self._count_messages(monkeypatch)
        self._process = self.stage.program("operator")
        self.bus = self.run(self._process.client(OPTIONS).__aenter__())
        self.run(self.bus.create_topic("t", partitions=partitions))

    def _count_messages(self, monkeypatch):
        send, receive = GroupStream._send, GroupStream.receive

        async def counted_send(link, call, request):
            self.messages[request.WhichOneof("kind")] += 1
            if request.settle.acks:
                self.ended_at_acks.append(len(self.calls))
            await send(link, call, request)

        def counted_receive(link, response):
            self.messages[kind := receive(link, response)] += 1
            self.most_held = max(self.most_held, link.core.records.open)
            return kind

        monkeypatch.setattr(GroupStream, "_send", counted_send)
        monkeypatch.setattr(GroupStream, "receive", counted_receive)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stage.front.close()

    @property
    def now(self):
        return self.stage.sim.world.now

    def run(self, work):
        async def awaited():
            return await work

        return self.stage.run(awaited(), self._process)

    def wait(self, seconds):
        self.stage.sim.run_for(seconds)

    def start(self, workers=1, *, call=CALL, **options):
        """Start workers, and give them time to join."""
        for _ in range(workers):
            self.add_worker(call, options)
        self.wait(2)
        self.messages.clear()

    def add_worker(self, call, options):
        number = len(self.workers)
        self.workers.append(worker := Worker(self.stage.program(f"w{number}")))
        defaults = {"ordering": "key", "concurrency": 1, "retry": Retry(3), "dead_letter": "dead"}

        @subscriber("t", group="g", start="earliest", **defaults | options)
        async def handle(record: Record):
            began, value = self.now, int(record.value)
            if value in self.killers:
                self.crashes += 1
                self.stage.sim.world.at(self.now, worker.process.kill)
                self.stage.sim.world.at(self.now + 0.5, lambda: self.add_worker(call, options))
                await asyncio.Event().wait()
            if self.blocks:
                self.stage.sim.world.now += self.seconds.get(value, call)
            else:
                await asyncio.sleep(self.seconds.get(value, call))
            self.calls.append(Call(number, value, record.key, record.attempt, began, self.now))

        self.serve(worker, handle)

    def serve(self, worker, handler):
        async def work():
            async with worker.process.client(OPTIONS) as worker.bus:
                worker.bus.include(handler)
                await worker.bus.run(signals=False)

        worker.task = worker.process.loop.create_task(work())

    def publish(self, records, keys=None, **named):
        """Publish numbered records with so many keys, or each with a key of its own. Return the numbers."""
        values = range(self.published, self.published + records)
        self.published += records

        async def publish():
            keyed = [str(it % keys if keys else it) for it in values]
            await self.bus.publish_many("t", [b"%d" % it for it in values], keyed, **named)

        self.run(publish())
        return values

    def finish(self, but=0):
        """Wait until all records are handled, except so many."""
        handled, seen = set(), 0

        def is_done():
            nonlocal seen
            handled.update(it.value for it in self.calls[seen:])
            seen = len(self.calls)
            return len(handled) >= self.published - but

        assert self.stage.sim.run_until(is_done, 60), f"{len(handled)} of {self.published} are handled"

    @property
    def repeats(self):
        return len(self.calls) - len({it.value for it in self.calls})

    def check_order(self):
        """Check that each key's records were first handled in order, and that it ends on its newest one."""
        by_key = {}
        for call in self.calls:
            by_key.setdefault(call.key, []).append(call.value)
        for values in by_key.values():
            firsts = list(dict.fromkeys(values))
            assert firsts == sorted(firsts)
            assert values[-1] == firsts[-1]

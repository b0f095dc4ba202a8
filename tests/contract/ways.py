"""Runs the same handling function through each way to consume, in virtual time.

A *world* has the topic ``t``, the group ``g`` and any number of workers. ``Simulated`` runs real clients
against simulated brokers, and ``InTestBus`` runs handlers in a ``TestBus``. ``in_django.py`` adds Django.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

import httpx

import holdfast
from holdfast import GroupDefinition, Nack, Record, RejectRecord, Retry, subscriber
from holdfast.cluster.levels import LATEST
from holdfast.testing import TestBus
from holdfast.web.app import create_app
from holdfast.web.settings import Settings
from tests.support.sim_callers import OPTIONS
from tests.support.sim_stage import Stage

ACK_TIMEOUT = 5


class Call(NamedTuple):
    value: str
    attempt: int
    worker: Worker
    at: float
    replay: str | None


class Worker:
    """One life of a worker process. ``world.handle`` decides what it does with a record."""

    def __init__(self, world):
        self.world = world
        #: What every way to consume can say about its group.
        self.options = {"ordering": world.ordering, "ack_timeout": world.ack_timeout}
        self.definition = GroupDefinition(topics=["t"], **self.options)

    async def call(self, value, attempt, replay=None):
        call = Call(value, attempt, self, self.world.now, replay)
        self.world.calls.append(call)
        await self.world.handle(call)

    async def outcome(self, value, attempt, replay=None):
        """Return None for a handled record, or else the kind and the error of its nack."""
        try:
            await self.call(value, attempt, replay)
        except RejectRecord as error:
            return "reject", str(error)
        except ValueError as error:
            return "retry", str(error)
        return None

    async def outcomes(self, records, replay):
        """Handle a response of ``Receive`` as the manual says, and return its acks and nacks."""
        acks, nacks, failed = [], [], set()
        for token, partition, value, attempt in records:
            if partition in failed:
                continue
            if nack := await self.outcome(value, attempt, replay):
                nacks.append((token, *nack))
                failed |= {partition} if self.world.ordering == "partition" else set()
            else:
                acks.append(token)
        return acks, nacks

    def handler(self):
        @subscriber("t", group="g", on_replay="run" if self.world.takes_replays else None, **self.options)
        async def handle(record: Record):
            await self.call(record.value.decode(), record.attempt, record.replay)

        return handle

    async def run_handler(self, bus):
        bus.include(self.handler())
        await bus.run(signals=False)

    async def run_join(self, bus):
        async with bus.join("g", self.definition) as member:
            async for record in member:
                match await self.outcome(record.value.decode(), record.attempt):
                    case None:
                        record.ack()
                    case "reject", error:
                        record.reject(error)
                    case _, error:
                        record.nack(error=error)

    async def run_receive(self, bus):
        acks, nacks = [], []
        while True:
            failed = [Nack(token, error, kind) for token, kind, error in nacks]
            got = await bus.receive(
                "g",
                10,
                wait=5,
                definition=self.definition,
                acks=acks,
                nacks=failed,
                takes_replays=self.world.takes_replays,
            )
            acks, nacks = await self.outcomes(
                ((it.token, it.record.partition, it.record.value.decode(), it.record.attempt) for it in got),
                got[0].record.replay if got else None,
            )

    async def run_http(self, bus):
        transport = httpx.ASGITransport(create_app(Settings(endpoints=[]), lambda token: bus))
        http = httpx.AsyncClient(transport=transport, base_url="http://localhost")
        body = {"max_records": 10, "wait": 5, "definition": {"topics": ["t"], **self.options}}
        body["takes_replays"] = self.world.takes_replays
        while True:
            got = (await http.post("/v1/groups/g/receive", json=body)).raise_for_status().json()
            acks, nacks = await self.outcomes(
                ((it["token"], it["partition"], it["value"], it["attempt"]) for it in got["records"]),
                got.get("replay"),
            )
            body["acks"] = acks
            body["nacks"] = [{"token": token, "kind": kind, "error": error} for token, kind, error in nacks]


class Harness:
    """Offers what the scenarios need. Subclasses bring the brokers, the workers and the time."""

    def __init__(self, way, ordering):
        self.way, self.ordering = way, ordering
        self.calls = []
        #: Workers that start from now on ask for the records of named replays.
        self.takes_replays = False
        self.handle = lambda call: self.sleep(0)
        self._crashed = []

    def define(self, attempts=3, partitions=1, ack_timeout=ACK_TIMEOUT, **options):
        self.ack_timeout = ack_timeout
        retry = Retry(attempts=attempts, initial=1, multiplier=1, jitter=0)
        options |= {"ordering": self.ordering, "ack_timeout": ack_timeout, "dead_letter": "dead"}

        async def create(bus):
            await bus.create_topic("t", partitions=partitions)
            await bus.create_topic("dead", partitions=1)
            await bus.put_group("g", GroupDefinition(topics=["t"], retry=retry, **options))

        self.do(create)

    def publish(self, *values):
        """Publish values such as ``a1``, whose first letter is their key."""

        async def publish(bus):
            async with bus.transaction() as transaction:
                for value in values:
                    transaction.publish("t", value.encode(), value[0])

        self.do(publish)

    def dead_letters(self):
        async def read(bus):
            return [each async for each in bus.dead_letters("dead")]

        return self.do(read)

    def values(self):
        return [call.value for call in self.calls]

    def attempts(self):
        return [(call.value, call.attempt) for call in self.calls]

    async def crash(self, call):
        """Kill the worker from within its call. ``until`` starts another one, as a supervisor does."""
        self._crashed.append(call.worker)
        await asyncio.Future()

    def until(self, condition, limit=60):
        end = self.now + limit
        while not condition():
            assert self.now < end, self.attempts()
            self._step(lambda: self._crashed or condition())
            while self._crashed:
                self.kill(self._crashed.pop())
                self.start()

    def wait(self, seconds):
        end = self.now + seconds
        self.until(lambda: self.now >= end, seconds + 1)

    def drain(self):
        """Wait until the group has durably settled every record."""
        for _ in range(60):
            self.wait(1)
            if not sum(each.records for each in self.do(lambda bus: bus.lag("g"))):
                return
        raise AssertionError(self.attempts())


class Simulated(Harness):
    sleep = staticmethod(asyncio.sleep)
    worker_class = Worker

    def __init__(self, way, ordering, brokers):
        super().__init__(way, ordering)
        self._stage = Stage(level=LATEST, nodes=brokers)
        self._admin = self._stage.program("admin")
        self._running = {}
        self._started = 0

    @property
    def now(self):
        return self._stage.sim.world.now

    def _spawn(self, process, story):
        async def main():
            async with process.client(OPTIONS) as bus:
                return await story(bus)

        return process.loop.create_task(main())

    def do(self, story):
        return self._stage.until(self._spawn(self._admin, story))

    def _step(self, condition):
        self._stage.sim.run_until(condition, 0.25)
        for _, task in self._running.values():
            if task.done():
                task.result()

    def start(self):
        self._started += 1
        worker, process = self.worker_class(self), self._stage.program(f"worker-{self._started}")
        self._running[worker] = process, self._spawn(process, getattr(worker, f"run_{self.way}"))
        return worker

    def kill(self, worker):
        self._running.pop(worker)[0].kill()

    def freeze(self, worker):
        self._running[worker][0].loop.stop_running()

    def change_leader(self, how):
        if how == "planned":
            self.do(lambda bus: bus.transfer_leadership())
        else:
            self._stage.sim.crash(self._stage.sim.leader().node_id)

    def close(self):
        self._stage.front.close()
        assert self._stage.front.loops.errors == []


class InTestBus(Harness):
    def __init__(self, way, ordering):
        super().__init__(way, ordering)
        self._runner = asyncio.Runner()
        self._client = holdfast.connect("broker.invalid:7450")
        self._test = TestBus(self._client, patience=0.01)
        self._members = {}
        self.sleep = self._test.clock.sleep
        self._runner.run(self._test.__aenter__())

    @property
    def now(self):
        return self._test.clock.time()

    def _call(self, function, *arguments):
        async def call():
            result = function(*arguments)
            await self._test.settle()
            return result

        return self._runner.run(call())

    def do(self, story):
        async def main():
            return await story(self._client)

        return self._runner.run(main())

    async def crash(self, call):
        self._test.kill(self._members.pop(call.worker))
        await super().crash(call)

    def _step(self, condition):
        self._runner.run(self._test.advance(0.25))

    def start(self):
        worker = Worker(self)
        self._call(lambda: self._members.update({worker: self._test.include(worker.handler())}))
        return worker

    def kill(self, worker):
        if worker in self._members:
            self._call(self._test.kill, self._members.pop(worker))

    def change_leader(self, how):
        self._call(self._test.restart_broker)

    def close(self):
        self._runner.run(self._test.__aexit__(None, None, None))
        self._runner.close()

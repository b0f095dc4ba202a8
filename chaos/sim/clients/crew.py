"""Programs whose handlers the SDK runs: key queues, batches, timeouts, breakers, hooks, stops and deaths."""

from __future__ import annotations

import asyncio
import math
import random
import zlib
from collections.abc import Callable, Sequence
from typing import Any, Literal

from holdfast.chaos.checker.delivery_events import Verdict
from holdfast.chaos.checker.handler_events import Called
from holdfast.chaos.checker.history import History
from holdfast.chaos.sim.clients.handler_notes import HandlerNotes, Partition
from holdfast.chaos.sim.clients.workers import Work, Worker
from holdfast.chaos.sim.services import Front
from holdfast.client.client import Client
from holdfast.client.consuming.membership import Membership
from holdfast.client.handlers.definition.breaker import Breaker
from holdfast.client.handlers.definition.subscriber import Handler, subscriber
from holdfast.client.handlers.runner import Runner
from holdfast.client.handlers.scheduling.core import CANCEL_GRACE
from holdfast.client.model.events import SubscriptionEvent
from holdfast.client.model.handler_errors import ParkRecord, RejectRecord, RetryLater
from holdfast.client.model.types import Record
from holdfast.client.publishing.transaction import Transaction

#: Where handlers with a transaction publish.
_MADE = "made"
#: Seconds a quick handler takes.
_MOMENT = 0.002
#: Seconds a program has for its end, as drawn; the last is longer than any handler takes.
_GRACES = (0.0, 0.0, 0.3, 3.0, 12.0)


class Crew(Work):
    """A group whose members are handlers, and how those are called."""

    group = "crew"
    topic, dead = "tasks", "tasks.dead"
    topics = {topic: 3, dead: 1, _MADE: 1}
    #: This share of the calls is slow.
    slow = 0.4
    #: Each other call takes this many seconds during the storm.
    quick_seconds = _MOMENT
    #: If true, its programs neither freeze nor end during a usual storm.
    is_steady = False

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.kept = 0
        self.members = rng.choice((1, 2, 2, 3))
        self.ordering = rng.choice(("partition", "partition", "partition", "key", "none"))
        self.semantics = rng.choice(("at_least_once",) * 4 + ("exactly_once", "at_most_once"))
        if self.semantics == "at_most_once":
            self.dead_letter, self.attempts = "", 0
            if self.ordering == "key":
                self.ordering = "partition"
        self.longest = rng.choice((0.1, 1.0, 5.0, 7.0))
        self.timeout = rng.choice((None, None, 0.3, 1.5))
        self.batch = rng.choice((None, None, 3, 20))
        self.max_wait = 0.0 if self.batch is None else rng.choice((0.0, 0.05, 0.5))
        self.concurrency = rng.choice((1, 3, 10))
        self.prefetch = rng.choice((None, (self.batch or 1) * self.concurrency))
        self.breaker = None
        if self.semantics != "at_most_once" and rng.random() < 0.25:
            self.breaker = Breaker(failures=3, within=10.0, rest=0.4)
        self.hooked = rng.random() < (0.7 if self.ordering == "partition" else 0.2)
        #: Of records, those that no handler takes: one of so many.
        self.rare = rng.choice((7, 25))
        #: A ``Tuner`` gives the group one of these values of ``max_lease`` after another.
        self.max_leases: tuple[float | None, ...] = ()

    def draw_more(self, rng: random.Random) -> None:
        """Draw only a rate limit, because the decorator lacks the other options."""
        self.draw_rate_limit(rng)

    def draw_leases(self, rng: random.Random) -> None:
        """Give some groups a ``max_lease`` that slow calls exceed, and that may change or be lifted."""
        if self.semantics != "at_most_once":
            self.max_leases = rng.choice(((), (), (2.0,), (2.0,), (None, 2.0, 4.0)))
        if self.max_leases and rng.random() < 0.7:
            # Let records wait behind long calls, and leave out what would excuse a wrong charge.
            self.longest, self.timeout, self.concurrency = 7.0, None, rng.choice((1, self.concurrency))
            self.hooked, self.is_steady = False, True

    def bad(self, value: bytes) -> bool:
        """Does every call with it fail?"""
        return self.failing > 0 and zlib.crc32(value) % self.rare == 0

    def options(self) -> dict[str, Any]:
        """Keywords of the decorator."""
        definition = self.definition()
        once = self.semantics == "at_most_once"
        return {
            "group": self.group,
            "semantics": self.semantics,
            "ordering": self.ordering,
            "concurrency": self.concurrency,
            "batch": self.batch,
            "max_wait": self.max_wait,
            "prefetch": self.prefetch,
            "retry": None if once else definition.retry,
            "dead_letter": self.dead_letter or None,
            "timeout": self.timeout,
            "breaker": self.breaker,
            "ack_timeout": definition.ack_timeout,
            "start": "earliest",
            "max_unacked": self.max_unacked,
            "rate_limit": self.rate_limit,
        }


class Rush(Crew):
    """Describes quick handlers with a backlog, whose prefetch grows and whose keys come in runs."""

    group = "rush"
    topic, dead = "rush", "rush.dead"
    topics = {topic: 2, dead: 1, _MADE: 1}
    rates = (40.0, 80.0)
    slow = 0.02

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.ordering = rng.choice(("key", "key", "key", "none"))
        self.semantics = rng.choice(("at_least_once", "at_least_once", "exactly_once"))
        self.concurrency = rng.choice((1, 3))
        self.prefetch = rng.choice((None, None, 10 * (self.batch or 1) * self.concurrency))
        self.longest = rng.choice((0.1, 1.0))
        self.failing, self.rare = 0.04, 100
        self.max_unacked, self.hooked = 50_000, False


class Hand(Worker):
    """One program of the group, as a user writes it: handlers, hooks, ``run`` and ``stop``."""

    lifetime = (1.0, 6.0)
    work: Crew

    def __init__(self, front: Front, history: History, name: str, work: Crew) -> None:
        super().__init__(front, history, name, work)
        if work.is_steady:
            self.lifetime = (30.0, 60.0)
        self._calls: HandlerNotes | None = None
        #: What it keeps of each partition that is its own: the records it has handled.
        self._kept: dict[Partition, list[int]] = {}
        self._made = 0
        #: When it was told to stop, and at once.
        self._stopped = self._aborted = math.inf

    def leave(self) -> None:
        """SIGTERM; some send it again."""
        bus = self._bus
        if bus is None or self.state == "down":
            return
        self._stopped = min(self._stopped, self.now)
        bus._host.interrupt(_GRACES[-1] if self.settling else self.rng.choice(_GRACES))
        if not self.settling and self.rng.random() < 0.2:
            asyncio.get_running_loop().call_later(self.rng.random(), self._leave_now, bus)

    def _leave_now(self, bus: Client) -> None:
        self._aborted = self.now
        bus._host.interrupt(_GRACES[-1])

    # -- a life --------------------------------------------------------------------------------

    async def live(self) -> None:
        life = self.life
        self._member = self._notes = self._bus = None
        self._kept = {}
        self._stopped = self._aborted = math.inf
        self._calls = HandlerNotes(
            self.history,
            self.name,
            life,
            lambda: self.now,
            lambda: self.state == "up" and self.life == life,
        )
        async with self.client() as bus:
            if not await self._prepare(bus):
                return
            bus.include(self._handler())
            self._look_at(bus, self._calls)
            if not self.work.is_steady:
                self._stop_sometimes()
            self._bus = bus
            try:
                if not self.stopping:
                    await bus.run(signals=False)
            finally:
                self._bus = None
                if self._notes is not None and self.state == "up":
                    self._notes.over(known=True)

    def _look_at(self, bus: Client, calls: HandlerNotes) -> None:
        """Have all that the library makes for the handlers watched."""
        starter = bus._host.starter
        join, make, begin = starter.join, starter.make_runner, starter.transaction

        def joining(*given: Any, on_event: Callable[[SubscriptionEvent], None], **named: Any) -> Membership:
            def heard(event: SubscriptionEvent) -> None:
                calls.on_event(event)
                on_event(event)

            self._member = member = join(*given, on_event=heard, **named)
            calls.watch(member)
            self._notes = calls.member
            return member

        def making(*given: Any, **named: Any) -> Runner:
            runner = make(*given, **named)
            calls.watch_runner(runner)
            return runner

        def beginning() -> Transaction:
            transaction = begin()
            calls.watch_transaction(transaction)
            return transaction

        starter.join, starter.make_runner, starter.transaction = joining, making, beginning

    def _handler(self) -> Handler[Any, Any]:
        async def one(record: Record) -> None:
            await self._call([record])

        async def many(records: list[Record]) -> None:
            await self._call(records)

        async def one_booked(record: Record, transaction: Transaction) -> None:
            await self._call([record], transaction)

        async def many_booked(records: list[Record], transaction: Transaction) -> None:
            await self._call(records, transaction)

        work = self.work
        exactly = work.semantics == "exactly_once"
        if work.batch is None:
            function: Callable[..., Any] = one_booked if exactly else one
        else:
            function = many_booked if exactly else many
        hooks: dict[str, Any] = {}
        if work.hooked:
            hooks = {"on_assigned": self._on_assigned, "on_revoked": self._on_revoked}
        return subscriber(work.topic, **work.options(), **hooks)(function)

    # -- calls ---------------------------------------------------------------------------------

    async def _call(self, records: Sequence[Record], transaction: Transaction | None = None) -> None:
        calls, life = self._calls, self.life
        assert calls is not None
        note = calls.called(records)
        said: list[Verdict] = ["ack"]
        try:
            await self._work_on(records, note)
            if transaction is not None:
                self._make(transaction, records)
                said = []  # as its commit ends
            for record in records:
                self._kept.setdefault((record.topic, record.partition), []).append(record.offset)
        except asyncio.CancelledError:
            said = self._told_to_end(note)
            raise
        except Exception as error:
            said = [self._meant(error)]
            raise
        finally:
            if self.state == "up" and life == self.life:
                note.ended = self.now
                if said and said != ["ack"] and len(records) > 1:
                    said.append("release")  # it is tried again in parts, or not here
                # Of what was taken away nothing is told.
                note.said = said if calls.still_has(records) else []

    def _meant(self, error: Exception) -> Verdict:
        if isinstance(error, RejectRecord):
            return "reject"
        return "park" if isinstance(error, ParkRecord) else "nack"

    def _told_to_end(self, note: Called) -> list[Verdict]:
        """What may be told of a call that ends because it was told to."""
        timeout, at = self.work.timeout, note.cancelled
        if at is None or timeout is None or at < note.began + timeout - _MOMENT:
            return ["release"]
        return ["nack"] if at < self._stopped else ["nack", "release"]

    async def _work_on(self, records: Sequence[Record], note: Called) -> None:
        rng, work = self.rng, self.work
        slow = not self.settling and rng.random() < work.slow
        quick = _MOMENT if self.settling else work.quick_seconds
        try:
            await asyncio.sleep(work.longest * rng.random() ** 2 if slow else quick)
        except asyncio.CancelledError:
            if self.state == "down":
                raise
            note.cancelled = self.now
            note.given_up = self.now if self.now >= self._aborted else self.now + CANCEL_GRACE
            if await self._goes_on():
                return
            raise
        if self.settling or work.semantics == "at_most_once":
            return
        if any(work.bad(record.value) for record in records):
            raise ValueError("a record that nobody takes")
        if rng.random() < work.failing / len(records):
            raise self._failure()

    async def _goes_on(self) -> bool:
        """It was told to end: does it do its work all the same?"""
        kind = self.rng.random()
        if self.settling or kind < 0.4:
            return False
        await asyncio.sleep(self.rng.random() * 0.4 if kind < 0.9 else 6.5)
        return kind > 0.7

    def _failure(self) -> Exception:
        rng = self.rng
        kind = rng.random()
        if kind < 0.4:
            return RuntimeError("drawn")
        if kind < 0.6:
            return RetryLater(rng.choice((None, 0.0, 0.4, 2.0)), "drawn")
        if kind < 0.8 or not self.work.dead_letter:
            return ParkRecord(rng.choice((0.2, 1.0)), "drawn")
        return RejectRecord("drawn")

    def _make(self, transaction: Transaction, records: Sequence[Record]) -> None:
        """One record of each, done with it or not at all."""
        for record in records:
            self._made += 1
            transaction.publish(_MADE, f"{self.name}.{_MADE}-{self._made}".encode(), record.key)

    # -- hooks ---------------------------------------------------------------------------------

    async def _on_assigned(self, partitions: list[Partition]) -> None:
        await self._hook("assigned", partitions)
        for place in partitions:
            self._kept[place] = []

    async def _on_revoked(self, partitions: list[Partition]) -> None:
        await self._hook("revoked", partitions)
        # Nobody who was not told so knows what else was handled.
        for place in partitions:
            self._kept.pop(place, None)

    async def _hook(self, hook: Literal["assigned", "revoked"], partitions: list[Partition]) -> None:
        rng, calls, life = self.rng, self._calls, self.life
        assert calls is not None
        notes = calls.hooked(hook, partitions)
        for note in notes:
            note.failed = True
            if hook == "revoked":
                note.kept = sorted(set(self._kept.get((note.topic, note.partition), ())))
        try:
            if not self.settling:
                # The longest beyond the time that brokers give it.
                await asyncio.sleep(rng.choice((0.0, 0.05, 0.4, 1.5, 1.5, 6.0)) * rng.random())
                if rng.random() < 0.1:
                    raise RuntimeError("drawn")
            for note in notes:
                note.failed = False
        finally:
            if self.state == "up" and life == self.life:
                for note in notes:
                    note.ended = self.now

"""Clients that work for a defined group: handlers that take their time, fail, give up, and die."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping

from holdfast.chaos.checker.delivery_events import GroupDefined, Verdict
from holdfast.chaos.checker.history import History, Outcome, TopicChange
from holdfast.chaos.members.handling import Handling, Item
from holdfast.chaos.members.notes import MemberNotes
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.clients.publishers import LONGEST_BURST
from holdfast.chaos.sim.services import Front
from holdfast.client.client import Client
from holdfast.client.consuming.membership import Membership
from holdfast.client.model.events import SubscriptionEvent
from holdfast.client.model.groups import GroupDefinition, Ordering, Semantics
from holdfast.client.model.retry import Retry
from holdfast.client.transport.failures import is_uncertain
from holdfast.errors import HoldfastError
from holdfast.storage.damage import START_OVER

#: What the group reads, and where its dead letters go: name -> partitions.
TOPIC, DEAD = "work", "work.dead"
TOPICS = {TOPIC: 2, DEAD: 1}
#: Seconds without a sign of life after which a member is given up: the least there may be.
_ACK_TIMEOUT = 5.0
#: A topic with retention keeps this many bytes of each partition.
_KEPT_BYTES = 1_500

#: Publishers draw from these keys; the empty key stands for records without one.
_KEYS = ("", *(f"k{number}" for number in range(6)))

#: A worker asks for one of these numbers of records.
IN_FLIGHT = (1, 5, 40)


class Work:
    """A group of a run: what its definition says, and how its handlers fare.

    Attributes:
        topic, dead: what it reads, and where its dead letters go.
        topics: all that have to be there for it: name -> partitions.
    """

    group = "workers"
    topic, dead = TOPIC, DEAD
    topics: Mapping[str, int] = TOPICS
    #: Its publisher sends one of these numbers of records a second.
    rates = (5.0, 20.0)
    longest_burst = LONGEST_BURST

    def __init__(self, rng: random.Random) -> None:
        self.ordering: Ordering = rng.choice(("key", "key", "none", "partition"))
        # By key there is always somebody to wait for.
        once = self.ordering != "key" and rng.random() < 0.2
        self.semantics: Semantics = "at_most_once" if once else "at_least_once"
        self.dead_letter = self.dead if not once and rng.random() < 0.6 else ""
        # Without a topic for dead letters, what is given up waits for an operator, who does not come.
        self.attempts = rng.choice((2, 3, 8)) if self.dead_letter else 0
        self.initial_ms = rng.choice((100, 500, 1_500))
        self.jitter_permille = rng.choice((0, 100, 500))
        self.max_unacked = rng.choice((3, 20, 50_000))
        self.members = rng.choice((1, 2, 2, 3))
        #: Of handlers: how many do not end with an ack.
        self.failing = rng.choice((0.0, 0.1, 0.3))
        #: The longest a handler takes; most take none. Beyond the ack timeout its member has to be heard.
        self.longest = rng.choice((0.1, 1.0, 5.0, 9.0))
        #: Bytes that are kept of each partition; 0: all. What is trimmed may be in a handler.
        self.kept = rng.choice((0, 0, 0, _KEPT_BYTES)) if self.ordering == "key" else 0
        #: The group's filter rejects these keys.
        self.rejected: list[str] = []
        # With ``tenant_concurrency``, each key is a tenant. None leaves each of these options at its default.
        self.tenant_concurrency: int | None = None
        self.tenant_rate: int | None = None
        self.max_lease: float | None = None
        self.max_retrying: int | None = None
        self.rate_limit: int | None = None

    def draw_more(self, rng: random.Random) -> None:
        """Draw the choices that plans of the first edition lack."""
        if self.semantics != "at_most_once":
            self.max_lease = rng.choice((None, None, 6.0))
            self.max_retrying = rng.choice((None, None, 2))
        self.draw_rate_limit(rng)
        if self.ordering != "key" and not self.rejected:
            self.kept = rng.choice((0, 0, 0, _KEPT_BYTES))

    def draw_leases(self, rng: random.Random) -> None:
        """Draw the choices that plans before ``LEASES_EDITION`` lack. Only handlers and callers have some."""

    def lengthen_loads(self) -> None:
        """Adapt the group to a run with tiny steps. Only an operator's group does so."""

    def draw_rate_limit(self, rng: random.Random) -> None:
        """Give some groups a limit that bursts reach, and that lets them work off a backlog in time."""
        if rng.random() < 0.3:
            self.rate_limit = round(2 * max(self.rates))

    def draw_filter(self, rng: random.Random) -> None:
        """Give the group a filter that rejects some keys, or nearly all."""
        self.rejected = sorted(rng.sample(_KEYS, rng.choice((2, 4, 6))))
        self.kept = 0

    def draw_tenants(self, rng: random.Random) -> None:
        """Make each key a tenant with limits. No tenant is published faster than its rate for long."""
        self.tenant_concurrency = rng.choice((1, 2, 5))
        self.tenant_rate = rng.choice((None, 25, 100))

    def asked(self) -> GroupDefinition:
        """As members state it."""
        return self.definition()

    def definition(self) -> GroupDefinition:
        """All of it."""
        return GroupDefinition(
            topics=[self.topic],
            ordering=self.ordering,
            semantics=self.semantics,
            retry=Retry(
                attempts=self.attempts,
                initial=self.initial_ms / 1000,
                maximum=2.0,
                multiplier=2.0,
                jitter=self.jitter_permille / 1000,
            ),
            ack_timeout=_ACK_TIMEOUT,
            dead_letter=self.dead_letter or None,
            start="earliest",
            max_unacked=self.max_unacked,
            max_lease=self.max_lease,
            max_retrying=self.max_retrying,
            rate_limit=self.rate_limit,
            where=f"!(key in {self.rejected!r})" if self.rejected else None,
            fair_by="key" if self.tenant_concurrency else None,
            tenant_concurrency=self.tenant_concurrency,
            tenant_rate=self.tenant_rate,
        )

    def defined(self, at: float) -> GroupDefined:
        """As the checker is told."""
        return GroupDefined(
            group=self.group,
            semantics=self.semantics,
            ordering=self.ordering,
            at=at,
            topics=[self.topic],
            max_attempts=self.attempts,
            dead_letter=self.dead_letter,
            initial_ms=self.initial_ms,
            max_ms=2_000,
            multiplier_milli=2_000,
            jitter_permille=self.jitter_permille,
            ack_timeout_ms=round(_ACK_TIMEOUT * 1000),
            max_unacked=self.max_unacked,
            max_lease_ms=round((self.max_lease or 0) * 1000),
            max_retrying=self.max_retrying or 4_096,
            fair_by="key" if self.tenant_concurrency else "",
            tenant_concurrency=self.tenant_concurrency or 0,
            rejected_keys=self.rejected,
        )


class Fleeting(Work):
    """A group whose records come at most once."""

    group = "once"
    topic, dead = "fleeting", "fleeting.dead"
    topics = {topic: 2, dead: 1}

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.semantics = "at_most_once"
        self.ordering = rng.choice(("none", "partition"))
        self.dead_letter, self.attempts = "", 0


#: What handlers do beside acknowledging.
_FAILURES: tuple[Verdict, ...] = ("nack", "nack", "park", "reject", "release")


#: Seconds a quick handler takes.
_MOMENT = 0.002


class Worker(Actor):
    """A member of the group; stops for a while, leaves, dies without a word, and comes back."""

    lifetime = (2.0, 12.0)

    def __init__(self, front: Front, history: History, name: str, work: Work) -> None:
        super().__init__(front, history, name)
        self.work = work
        #: It comes back under the id it had.
        self._static = self.rng.random() < 0.5
        #: It stays, and its handlers take no time and do not fail.
        self.settling = False
        #: The history has the group's definition.
        self._defined = False
        #: Its last try to create a topic failed, because the broker asks for a new disk.
        self.met_damage = False
        self._bus: Client | None = None
        self._member: Membership | None = None
        self._notes: MemberNotes | None = None
        self._handling: Handling | None = None
        self._leaving: asyncio.Task[None] | None = None

    def settle(self) -> None:
        """From now on it stays to the end, and settles all it is handed."""
        self.settling = True
        self.mortal = False

    @property
    def at_work(self) -> bool:
        """It has a session."""
        return self.state == "up" and self._notes is not None and self._notes.open

    def kill(self) -> None:
        if self._notes is not None:
            self._notes.over(known=False)
        super().kill()

    def leave(self) -> None:
        if self._member is not None and self._leaving is None:
            self._leaving = asyncio.get_running_loop().create_task(self._leave(self._member))

    @property
    def _member_now(self) -> Membership:
        assert self._member is not None
        return self._member

    @property
    def _handling_now(self) -> Handling:
        assert self._handling is not None
        return self._handling

    @property
    def _bus_now(self) -> Client:
        assert self._bus is not None
        return self._bus

    # -- a life ------------------------------------------------------------------------------

    async def live(self) -> None:
        rng, work = self.rng, self.work
        self._member = self._notes = self._leaving = None
        concurrency = rng.choice((1, 4, 20))
        self._handling = handling = Handling(
            in_order=work.ordering == "partition", concurrency=concurrency, handle=self._handle
        )
        async with self.client() as bus:
            self._bus = bus
            if not await self._prepare(bus):
                return
            self._member = member = bus.join(
                work.group,
                work.asked(),
                max_in_flight=rng.choice(IN_FLIGHT),
                concurrency=concurrency,
                member_id=self.name if self._static else f"{self.name}-{self.life}",
                static_grace=rng.choice((0.5, 3.0)) if self._static else None,
                give_up_after=None,
                on_event=self._on_event,
            )
            self._notes = notes = MemberNotes(
                self.history, self.name, self.life, member, lambda: self.now, handling.lose
            )
            self._stop_sometimes()
            if self.stopping:
                self.leave()
            try:
                async for record in member:
                    self._received(Item(record, notes, self.now))
            finally:
                notes.over(known=True)
            if self._leaving is not None:
                await self._leaving

    async def _leave(self, member: Membership) -> None:
        """In good order: handlers come to their end, what waits is given back."""
        notes = self._notes
        assert notes is not None
        member.pause()
        await self._handling_now.end(lambda item: member.release(item.record))
        notes.over(known=True, orderly=True)
        try:
            await member.close()
        except HoldfastError:
            return  # not durable in time: its records come again

    async def _prepare(self, bus: Client) -> bool:
        """Create the topics and note the group's definition; return False if the program must stop first."""
        while not await self._create(bus):
            if self.stopping:
                return False
            await self.pause(0.1, 0.5)
        # The first life may end before this point, and the checker needs the definition of every group.
        if not self._defined:
            self._defined = True
            self.history.add(self.work.defined(self.now))
        return True

    async def _create(self, bus: Client) -> bool:
        """True when the topics are there."""
        for topic, partitions in self.work.topics.items():
            kept = self.work.kept if topic == self.work.topic else 0
            note = TopicChange(self.name, "create", topic, partitions, self.now, keeps_all=not kept)
            self.history.add(note)
            try:
                await bus.create_topic(topic, partitions=partitions, retention_bytes=kept, if_not_exists=True)
            except HoldfastError as error:
                note.outcome = Outcome.UNKNOWN if is_uncertain(error) or error.retriable else Outcome.FAIL
                note.error = f"{type(error).__name__}: {error}"[:200]
                self.met_damage = START_OVER in str(error)
            else:
                note.outcome = Outcome.OK
                self.met_damage = False
            note.ended = self.now
            if note.outcome is not Outcome.OK:
                return False
        return True

    def _on_event(self, event: SubscriptionEvent) -> None:
        assert self._notes is not None
        self._notes.on_event(event)

    def _stop_sometimes(self) -> None:
        """SIGSTOP, in some lives; the longest beyond the time after which a member is given up."""
        if self.rng.random() < 0.3:
            life, length = self.life, self.rng.choice((0.2, 2.0, 6.5))
            self.world.at(self.now + 6.0 * self.rng.random(), lambda: self._freeze(life, length))

    def _freeze(self, life: int, length: float) -> None:
        process = self._process
        if life != self.life or self.state == "down" or self.settling or self.stopping or process is None:
            return
        if self._notes is not None:
            self._notes.silent(self.now + length)
        process.loop.stop_running()
        self.world.at(self.now + length, process.loop.resume)

    # -- records -----------------------------------------------------------------------------

    def _received(self, item: Item) -> None:
        self._handling_now.received(item)

    async def _handle(self, item: Item) -> None:
        rng = self.rng
        item.notes.handed(item.record, item.session, item.received, item.fence)
        # Even the quickest takes a moment: what came is known before what became of it.
        slow = not self.settling and rng.random() < 0.3
        await asyncio.sleep(self.work.longest * rng.random() ** 2 if slow else _MOMENT)
        await self._answer(item)

    async def _answer(self, item: Item) -> None:
        """The handler is at its end: say what became of the record."""
        if item.lost:
            return
        self._handling_now.forget(item)
        if self._fares_well():
            item.notes.told(item.record, "ack")
            self._member_now.ack(item.record)
        else:
            self._fail(item)

    def _fares_well(self) -> bool:
        failing = 0.0 if self.settling or self.work.semantics == "at_most_once" else self.work.failing
        return self.rng.random() >= failing

    def _fail(self, item: Item) -> None:
        """It does not end with an ack."""
        rng, member, record = self.rng, self._member_now, item.record
        outcome = rng.choice(_FAILURES)
        delay = rng.choice((None, 0.0, 0.4, 2.0))
        if outcome == "reject" and not self.work.dead_letter:
            outcome = "nack"
        if outcome == "nack":
            item.notes.told(record, "nack", delay)
            member.nack(record, delay, error="drawn")
        elif outcome == "park":
            item.notes.told(record, "park", delay or 1.0)
            member.park(record, delay or 1.0)
        elif outcome == "reject":
            item.notes.told(record, "reject")
            member.reject(record, error="drawn")
        else:
            item.notes.told(record, "release")
            member.release(record)

"""delivery."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Iterator

import holdfast
from holdfast.chaos.checker.delivery_events import Conditions, Owner, Reshaped
from holdfast.chaos.checker.history import Event, Keyed, Outcome, TopicChange
from holdfast.chaos.drills.load import LoadPlan
from holdfast.chaos.drills.programs import Programs
from holdfast.chaos.drills.progress import Progress
from holdfast.chaos.drills.rest import read_replicas
from holdfast.chaos.drills.scene import Drill, Scene
from holdfast.chaos.members import at_rest, journal, outbox, rules
from holdfast.chaos.members.evidence import Gone, Letter, Look
from holdfast.chaos.members.verdict import Found, interruptions, verdict
from holdfast.chaos.members.work import journal_of
from holdfast.client.calls.dead_letter_requests import DeadLetterFilter
from holdfast.errors import HoldfastError

_WORKERS = 3
#: Records a second of each of the publishers.
_PUBLISHERS, _RATE = 2, 20.0
#: Between two faults of one kind, seconds; of short runs less.
_SOONEST, _LATEST = 1.0, 6.0
#: The relay of the outbox works in peace for so long, seconds; and dies so long after it began with a batch.
_RELAY_LIVES = (0.5, 3.0)
_INTO_THE_BATCH, _BUSY_BY = 0.03, 4.0
#: A process is away, or frozen, so long, seconds; the second beyond the ack timeout.
_AWAY = (0.3, 2.5)
_FROZEN = (rules.ACK_TIMEOUT + 1.0, rules.ACK_TIMEOUT + 3.0)
#: What is done to programs, in an order of chance; then again.
_FAULTS = ("kill", "kill", "freeze", "freeze", "leave")
#: After the last fault, the backlog may stand still for this many seconds.
_TO_THE_END = 90.0
#: What may have killed a member waits for the one that takes such records, one by one: seconds.
_PATIENCE = 60.0
_LOOK, _SELL = 0.25, 0.1
_DAY_MS = 86_400_000


class Delivery(Drill):
    """Four groups of three processes under kills of brokers and members, who are frozen and leave, too.

    ``DRILL_SECONDS`` is how long it is broken (default 60).
    """

    name = "delivery"
    summary = "four kinds of groups and an outbox: brokers and members killed, frozen, leaving; promises kept"
    needs = frozenset({"kill"})
    plan = LoadPlan(singles=1, single_rate=10.0, bursts=0, impatient=0, members=1, replayers=0)

    def __init__(self) -> None:
        self.seconds = float(os.environ.get("DRILL_SECONDS", "60"))
        self.limit_seconds = self.seconds + 3 * _TO_THE_END + 60.0

    async def run(self, scene: Scene) -> None:
        async with holdfast.connect(list(scene.target.endpoints.values()), delivery_timeout=60.0) as bus:
            run = _Run(scene, bus, self.seconds)
            await run.prepare()
            try:
                await run.play()
            finally:
                await run.end()
            await run.judge()


class _Run:
    """One run of the drill."""

    def __init__(self, scene: Scene, bus: holdfast.Client, seconds: float) -> None:
        self._scene = scene
        self._bus = bus
        self._seconds = seconds
        self._directory = scene.directory / "members"
        self._database = scene.directory / "shop.db"
        endpoints = ",".join(scene.target.endpoints.values())
        self._programs = Programs(scene, "holdfast.chaos.members", ["--endpoints", endpoints])
        self._nodes = at_rest.Nodes(scene.target.endpoints)
        self._found = Found()
        self._kills = 0
        self._looking: list[asyncio.Task[None]] = []

    async def prepare(self) -> None:
        """Topics, groups as the checker is told of them, and the outbox."""
        scene = self._scene
        self._directory.mkdir()
        await asyncio.to_thread(outbox.create, self._database)
        for topic, partitions, ttl in (
            (rules.FEED, rules.PARTITIONS, 0),
            (rules.DEAD, 1, 0),
            (rules.NOTICES, 2, _DAY_MS),
        ):
            change = TopicChange("drill", "create", topic, partitions, scene.now(), keeps_all=True)
            scene.history.add(change)
            await self._bus.create_topic(topic, partitions=partitions, idempotency_ttl_ms=ttl)
            change.ended, change.outcome = scene.now(), Outcome.OK
        for group in rules.GROUPS:
            scene.history.add(group.defined(scene.now()))

    # -- what goes on ------------------------------------------------------------------

    async def play(self) -> None:
        scene = self._scene
        for number in range(_WORKERS):
            await self._work(f"worker-{number}")
        await self._relay()
        self._looking = [asyncio.ensure_future(self._look()), asyncio.ensure_future(self._ask())]
        feeding = [
            await scene.load.add_publisher(f"feed{number}", _RATE, topic=rules.FEED)
            for number in range(_PUBLISHERS)
        ]
        selling = asyncio.ensure_future(self._sell())
        breaking = [
            asyncio.ensure_future(self._break_brokers()),
            asyncio.ensure_future(self._break_programs()),
            asyncio.ensure_future(self._break_relay()),
        ]
        try:
            await asyncio.gather(*breaking)
            for publisher in feeding:
                await publisher.stop(60.0)
            selling.cancel()
            await self._come_to_rest()
        finally:
            for task in (*breaking, selling, *self._looking):
                task.cancel()
            await asyncio.gather(*breaking, selling, *self._looking, return_exceptions=True)

    async def end(self) -> None:
        """End the processes, whatever they do."""
        await self._programs.end()
        await self._nodes.close()

    async def _work(self, name: str) -> None:
        await self._programs.start(name, "work", "--client", name, "--journals", str(self._directory))

    async def _relay(self) -> None:
        await self._programs.start("relay", "relay", "--database", str(self._database))

    async def _sell(self) -> None:
        turn = 0
        while True:
            await asyncio.to_thread(outbox.sell, self._database, turn)
            turn += 1
            await asyncio.sleep(_SELL)

    async def _look(self) -> None:
        """Who is a member, all the time."""
        known = 0
        while True:
            for group in rules.GROUPS:
                asked = self._scene.now()
                try:
                    found = await self._bus.group(group.name, timeout=1.0)
                except HoldfastError:
                    continue  # a broker is away
                at = self._scene.now()
                members = frozenset(member.id for member in found.members)
                self._found.looks.append(Look(group.name, asked, at, found.generation, members))
                if group is rules.BOOKS and found.generation > known:
                    known = found.generation
                    owners = [Owner(p.topic, p.partition, p.owner, p.fence) for p in found.partitions]
                    self._scene.history.add(Reshaped(group.name, known, sorted(members), owners, at))
            await asyncio.sleep(_LOOK)

    async def _ask(self) -> None:
        """How far the groups are behind, all the time and of every node."""
        while True:
            found = await self._nodes.some_lags(timeout=0.5)
            self._scene.history.events += at_rest.as_reads(found, self._scene.now())
            await asyncio.sleep(_LOOK)

    # -- what is broken ----------------------------------------------------------------

    async def _break_brokers(self) -> None:
        scene, chance = self._scene, self._scene.load.random
        async for _ in self._turns():
            node = chance.choice(list(scene.target.nodes))
            if chance.random() < 0.3:
                node = await scene.target.leader()
            away = chance.uniform(*_AWAY)
            with scene.fault("kill", node, "a broker, kill -9"):
                self._kills += 1
                await scene.target.kill(node)
                await asyncio.sleep(away)
                await scene.target.start(node)
                await scene.target.until_serving(node)

    async def _break_programs(self) -> None:
        chance = self._scene.load.random
        deck: list[str] = []
        async for left in self._turns():
            if not deck:
                deck = chance.sample(_FAULTS, len(_FAULTS))
            name, how = f"worker-{chance.randrange(_WORKERS)}", deck.pop()
            if how == "leave":
                await self._leave(name)
            elif how == "freeze" and left > _FROZEN[1]:
                await self._freeze(name)
            else:
                await self._kill(name)

    async def _turns(self, soonest: float = _SOONEST, latest: float = _LATEST) -> AsyncIterator[float]:
        """When something is to be broken; how many seconds are left of the time for it."""
        chance, end = self._scene.load.random, self._scene.now() + self._seconds
        latest = min(latest, self._seconds / 3)
        while True:
            pause = chance.uniform(min(soonest, latest / 2), latest)
            if self._scene.now() + pause >= end:
                await asyncio.sleep(max(0.0, end - self._scene.now()))
                return
            await asyncio.sleep(pause)
            yield end - self._scene.now()

    async def _kill(self, name: str) -> None:
        with self._scene.fault("kill", name, "a member of all groups, kill -9", recovers=False):
            self._kills += 1
            pid, at = self._programs.pid(name), self._scene.now()
            await self._programs.kill(name)
            self._found.gone.append(Gone(name, pid, "kill", at))
            await asyncio.sleep(self._scene.load.random.uniform(*_AWAY))
            await self._work(name)

    async def _break_relay(self) -> None:
        """Each time twice: for rows to gather, and when it has published some and not deleted them."""
        async for _ in self._turns(*_RELAY_LIVES):
            with self._scene.fault(
                "kill", "relay", "the relay of the outbox, kill -9, twice", recovers=False
            ):
                await self._programs.kill("relay")
                await asyncio.sleep(self._scene.load.random.uniform(*_AWAY))
                await self._relay()
                await self._until_busy()
                await self._programs.kill("relay")
                self._kills += 2
                await self._relay()

    async def _until_busy(self) -> None:
        """Until the relay is done with a batch, and about the next."""
        most, deadline = 0, self._scene.now() + _BUSY_BY
        while self._scene.now() < deadline:
            rows = await asyncio.to_thread(outbox.waiting, self._database)
            if outbox.BATCH <= rows < most:
                await asyncio.sleep(_INTO_THE_BATCH)
                return
            most = max(most, rows)
            await asyncio.sleep(0.005)

    async def _freeze(self, name: str) -> None:
        with self._scene.fault("freeze", name, "a member of all groups, SIGSTOP", recovers=False):
            pid, at = self._programs.pid(name), self._scene.now()
            self._programs.freeze(name)
            await asyncio.sleep(self._scene.load.random.uniform(*_FROZEN))
            self._programs.thaw(name)
            self._found.gone.append(Gone(name, pid, "freeze", at, self._scene.now()))

    async def _leave(self, name: str) -> None:
        with self._scene.fault("leave", name, "a member of all groups, SIGTERM", recovers=False):
            pid, at = self._programs.pid(name), self._scene.now()
            await self._stop(name)
            self._found.gone.append(Gone(name, pid, "leave", at))
            await asyncio.sleep(self._scene.load.random.uniform(*_AWAY))
            await self._work(name)

    async def _stop(self, name: str) -> None:
        status = await self._programs.stop(name)
        self._scene.require(status == 0, "leaves-in-order", f"{name} left with status {status}")

    # -- the end -----------------------------------------------------------------------

    async def _come_to_rest(self) -> None:
        scene, calm_from = self._scene, self._scene.now()
        scene.say("nothing is broken any more; waiting until all is settled")
        await self._until_settled()
        await self._mend()
        await self._until_settled()
        for node in scene.target.nodes:
            await scene.until_applied(node, await scene.commit_index())
        self._found.lags = await self._nodes.lags()
        for task in self._looking:
            task.cancel()
        ended = scene.now()
        scene.history.add(
            Conditions(
                ended=ended,
                calm_from=calm_from,
                served=[group.name for group in rules.GROUPS],
                skew_s=0.005,
                patience_s=_PATIENCE,
                late_s=2.0,
            )
        )
        lags = self._found.lags
        scene.history.events += [*at_rest.as_reads(lags, ended), *at_rest.as_rest(lags)]
        for number in range(_WORKERS):
            await self._stop(f"worker-{number}")
        await self._programs.stop("relay")

    async def _until_settled(self) -> None:
        """Every group has settled all there is, and the outbox is empty."""
        scene = self._scene
        progress = Progress(_TO_THE_END)
        while True:
            left: dict[str, int] = {}
            try:
                for group in rules.GROUPS:
                    lags = await self._bus.lag(group.name, linearizable=True)
                    left[group.name] = sum(lag.records for lag in lags)
            except HoldfastError:
                left["?"] = 1
            left["outbox"] = await asyncio.to_thread(outbox.waiting, self._database)
            left = {what: count for what, count in left.items() if count}
            if not left:
                return
            if progress.has_stalled(None if "?" in left else -sum(left.values())):
                scene.require(False, "all-is-settled", f"nothing was settled for {_TO_THE_END:g} s: {left}")
                return
            await asyncio.sleep(0.1)

    async def _mend(self) -> None:
        """What is poison is mended and redriven; the other dead letters are let go."""
        bus, scene = self._bus, self._scene
        async for letter in bus.dead_letters(rules.DEAD):
            self._found.listed.append(
                Letter(
                    letter.value.decode(),
                    letter.group,
                    (letter.origin_topic, letter.origin_partition, letter.origin_offset),
                    letter.attempts,
                    tuple(error for _, error in letter.errors),
                )
            )
        poison = DeadLetterFilter(group=rules.MAIL.name, error=rules.POISON)
        planned = await bus.redrive_dead_letters(rules.DEAD, poison, dry_run=True)
        result = await bus.redrive_dead_letters(rules.DEAD, poison)
        scene.say(f"{result.redriven} dead letters are redriven")
        scene.require(
            planned.matched == result.matched == result.redriven and result.done,
            "redrive",
            f"{planned.matched} were to be redriven, {result.redriven} were, {result.refused} refused",
        )
        await bus.discard_dead_letters(rules.DEAD)
        left = [letter.offset async for letter in bus.dead_letters(rules.DEAD, brief=True)]
        scene.require(not left, "discard", f"the list still has {left}")

    async def judge(self) -> None:
        """Put the journals into the history, and judge what the checker does not know."""
        scene, history = self._scene, self._scene.history
        for event in self._journals():
            history.add(event)
        found = self._found
        found.letters = await at_rest.letters(self._bus)
        found.copies = await at_rest.redriven(self._bus)
        history.events += [*found.letters, *found.copies]
        for topic in (rules.FEED, rules.DEAD, rules.NOTICES):
            await read_replicas(scene.target.endpoints, topic, history)
        found.sold = await asyncio.to_thread(outbox.sales, self._database)
        for value in found.sold:
            history.add(Keyed("shop", rules.NOTICES, value, value, _DAY_MS / 1_000, 0.0))
        found.published = await self._published()
        for name, pid, status in self._programs.died:
            scene.require(False, "programs-live", f"{name} ({pid}) ended by itself with status {status}")
        facts, wrong = verdict(history, found, scene.target.nodes, _WORKERS)
        for text in wrong[:50]:
            scene.require(False, "delivery", text)
        scene.facts |= facts | {
            "kills": self._kills,
            "freezes": sum(gone.how == "freeze" for gone in found.gone),
            "leaves": sum(gone.how == "leave" for gone in found.gone),
        }

    async def _published(self) -> dict[int, list[tuple[str | None, str]]]:
        found: dict[int, list[tuple[str | None, str]]] = {}
        async for record in self._bus.replay(rules.NOTICES, linearizable=True):
            key = record.key.decode() if record.key else None
            found.setdefault(record.partition, []).append((key, record.value.decode()))
        return found

    def _journals(self) -> Iterator[Event]:
        """What the processes have noted, and what they could not: that they were killed, and frozen."""
        by = self._scene.now() - asyncio.get_running_loop().time()
        for path in sorted(self._directory.glob("*.jsonl")):
            events = journal.read(path)
            journal.shift(events, by)
            yield from events
            for gone in self._found.gone:
                if path == journal_of(self._directory, gone.client, gone.life):
                    yield from interruptions(events, gone)

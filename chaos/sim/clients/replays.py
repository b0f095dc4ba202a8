"""Simulates a group whose workers come and go, and an operator who replays its records into it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from holdfast.chaos.checker.history import History
from holdfast.chaos.checker.replay_events import ReplayRun
from holdfast.chaos.replayed_group import GROUP, OUTPUT, ReplayedGroup
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.plans.plan import FIRST_EDITION, Plan
from holdfast.chaos.sim.services import Front
from holdfast.client.client import Client
from holdfast.client.model.groups import Ordering, Semantics
from holdfast.client.model.received import Nack, ReceivedList
from holdfast.errors import HoldfastError, InternalError, InvalidArgumentError, UnknownReplayError

_SEMANTICS: tuple[Semantics, ...] = ("at_least_once", "exactly_once", "exactly_once", "at_most_once")
_ORDERINGS: tuple[Ordering, ...] = ("partition", "none", "key")
#: Seconds after the last fault within which a replay has to end.
_PATIENCE_S = 30.0
#: A replay's rate lets it end within so many seconds.
_LONGEST_REPLAY_S = 15.0
#: A slow caller holds its records for this many seconds, which is longer than their lease.
_LATE_S = 5.5


def replay_actors(front: Front, history: History, plan: Plan) -> list[Actor]:
    """Return the operator, and three workers, of which one or two take replays. Some may use Receive."""
    world = front.cluster.world
    rng = world.stream("replays")

    def work() -> float:
        if not operator.stopping and rng.random() < 0.02:
            raise RuntimeError("drawn")
        return rng.choice((0.001, 0.001, 0.03))

    semantics: Semantics = rng.choice(_SEMANTICS)
    kinds, takers = [ReplayWorker] * 3, 2
    is_new = plan.edition > FIRST_EDITION
    if is_new and rng.random() < 0.5:
        semantics = "at_least_once"
        kinds = [ReplayCaller, *rng.choices((ReplayCaller, ReplayCaller, ReplayWorker), k=2)]
        # If one caller takes the replay alone, its late acks settle records that nobody else has got.
        takers = rng.choice((1, 2))
    ordering = rng.choice(_ORDERINGS[:2] if semantics == "at_most_once" else _ORDERINGS)
    group = ReplayedGroup(history, lambda: world.now, "main", semantics, ordering, rng.choice((1, 3)), work)
    operator = ReplayOperator(front, history, "y0", group, always_filters=not is_new)
    workers = [
        kind(front, history, f"y{at}", operator, willing=at <= takers) for at, kind in enumerate(kinds, 1)
    ]
    return [operator, *workers]


class ReplayOperator(Actor):
    """Starts one replay after the other, pauses and resumes them, and cancels some."""

    def __init__(
        self, front: Front, history: History, name: str, group: ReplayedGroup, *, always_filters: bool
    ) -> None:
        super().__init__(front, history, name)
        self._always_filters = always_filters
        self.group = group
        self._give_up_at = float("inf")
        self._runs = 0

    def leave(self) -> None:
        self._give_up_at = min(self._give_up_at, self.now + _PATIENCE_S)

    async def live(self) -> None:
        async with self.client() as bus:
            await self._insist(lambda: bus.create_topic(OUTPUT, if_not_exists=True))
            while not self.stopping:
                await self.pause(0.5, 2.0)
                await self._replay(bus)

    async def _replay(self, bus: Client) -> None:
        self._runs += 1
        name, rate, skips_key = f"fix-{self._runs}", self.rng.choice((30, 200)), f"k{self.rng.randrange(3)}"
        has_filter = self._always_filters or self.rng.random() < 0.5
        try:
            run = await self.group.plan(bus, name, rate, skips_key if has_filter else None)
        except HoldfastError:
            return  # No worker has defined the group yet.
        # At the drawn rate, a long log would take longer than the operator waits.
        run.rate = max(run.rate, sum(run.committed.values()) / _LONGEST_REPLAY_S)
        await self._insist(lambda: self.group.start(bus, run))
        outcome = await self._watch(bus, run)
        await self._insist(lambda: self.group.read_outputs(bus, run))
        run.outcome = outcome

    async def _watch(self, bus: Client, run: ReplayRun) -> str:
        while self.now < self._give_up_at:
            await self.pause(0.1, 0.4)
            whim = 1.0 if self.stopping else self.rng.random()
            with suppress(HoldfastError):
                if whim < 0.1:
                    await bus.pause_replay(run.name)
                    continue
                replay = await bus.replay_info(run.name)
                if replay.state == "done":
                    run.total, run.counted = replay.total, replay.handled
                    return "done"
                if replay.state == "paused":
                    await bus.resume_replay(run.name)
            if whim < 0.14:
                await self._insist(lambda: _cancel(bus, run.name))
                return "cancelled"
        return ""

    async def _insist[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Repeat a call until it succeeds. After the last fault it has to succeed in time."""
        while True:
            try:
                return await call()
            except HoldfastError:
                if self.now >= self._give_up_at:
                    raise
            await self.pause(0.05, 0.3)


async def _cancel(bus: Client, name: str) -> None:
    with suppress(UnknownReplayError):
        await bus.cancel_replay(name)


class ReplayWorker(Actor):
    """Runs a handler of the group, is stopped or killed now and then, and outlasts the operator."""

    lifetime = (2.0, 8.0)

    def __init__(
        self, front: Front, history: History, name: str, operator: ReplayOperator, *, willing: bool
    ) -> None:
        super().__init__(front, history, name)
        self._operator = operator
        self._willing = willing
        self._leaves = False

    def finish(self) -> None:
        self.mortal = False

    def leave(self) -> None:
        self._leaves = True

    async def live(self) -> None:
        self._leaves, self.stopping = False, self._operator.done
        async with self.client() as bus:
            bus.include(self._operator.group.handler(self.name, willing=self._willing))
            running = asyncio.ensure_future(bus.run(signals=False))
            while not (await asyncio.wait([running], timeout=0.1))[0]:
                self.stopping = self._operator.done
                if self.stopping or self._leaves:
                    bus.stop(1.0)
            await running


class ReplayCaller(ReplayWorker):
    """Gets the group's records by calls of ``Receive``, and sometimes settles them after their lease."""

    async def live(self) -> None:
        self._leaves, self.stopping = False, self._operator.done
        acks: list[str] = []
        nacks: list[Nack] = []
        async with self.client() as bus:
            while not (self.stopping or self._leaves):
                try:
                    received = await bus.receive(
                        GROUP,
                        self.rng.choice((1, 5, 50)),
                        wait=0.5,
                        definition=self._operator.group.definition(),
                        acks=acks,
                        nacks=nacks,
                        takes_replays=self._willing,
                    )
                    acks, nacks = await self._work_off(received)
                    if received and self.rng.random() < 0.5:
                        await bus.settle(acks, nacks=nacks)
                        acks, nacks = [], []
                except (InternalError, InvalidArgumentError) as error:
                    raise RuntimeError(f"a call failed: {error!r}") from error
                except HoldfastError:
                    await self.pause(0.05, 0.3)  # The next call carries the same outcomes.
                self.stopping = self._operator.done
            await bus.settle(acks, nacks=nacks)

    async def _work_off(self, received: ReceivedList) -> tuple[list[str], list[Nack]]:
        group = self._operator.group
        acks: list[str] = []
        if received and not self._operator.stopping and self.rng.random() < 0.1:
            await asyncio.sleep(_LATE_S)
        for at, each in enumerate(received):
            group.note_received(self.name, each.record, willing=self._willing)
            try:
                await asyncio.sleep(group.work())
            except RuntimeError:
                # Give the rest back, which is right in every ordering.
                rest = [Nack(later.token, kind="release") for later in received[at + 1 :]]
                return acks, [Nack(each.token), *rest]
            acks.append(each.token)
        return acks, []

"""Simulates a group whose workers come and go, and an operator who replays its records into it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from holdfast.chaos.checker.history import History
from holdfast.chaos.checker.replay_events import ReplayRun
from holdfast.chaos.replayed_group import OUTPUT, ReplayedGroup
from holdfast.chaos.sim.actor import Actor
from holdfast.chaos.sim.services import Front
from holdfast.client.client import Client
from holdfast.client.model.groups import Ordering, Semantics
from holdfast.errors import HoldfastError, UnknownReplayError

_T = TypeVar("_T")

_SEMANTICS: tuple[Semantics, ...] = ("at_least_once", "exactly_once", "exactly_once", "at_most_once")
_ORDERINGS: tuple[Ordering, ...] = ("partition", "none", "key")
#: Seconds after the last fault within which a replay has to end.
_PATIENCE_S = 30.0
#: A replay's rate lets it end within so many seconds.
_LONGEST_REPLAY_S = 15.0


def replay_actors(front: Front, history: History) -> list[Actor]:
    """Return the operator, two workers that take replays, and one that does not."""
    world = front.cluster.world
    rng = world.stream("replays")

    def work() -> float:
        if not operator.stopping and rng.random() < 0.02:
            raise RuntimeError("drawn")
        return rng.choice((0.001, 0.001, 0.03))

    semantics: Semantics = rng.choice(_SEMANTICS)
    ordering = rng.choice(_ORDERINGS[:2] if semantics == "at_most_once" else _ORDERINGS)
    group = ReplayedGroup(history, lambda: world.now, "main", semantics, ordering, rng.choice((1, 3)), work)
    operator = ReplayOperator(front, history, "y0", group)
    workers = [ReplayWorker(front, history, f"y{at}", operator, willing=at < 3) for at in (1, 2, 3)]
    return [operator, *workers]


class ReplayOperator(Actor):
    """Starts one replay after the other, pauses and resumes them, and cancels some."""

    def __init__(self, front: Front, history: History, name: str, group: ReplayedGroup) -> None:
        super().__init__(front, history, name)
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
        try:
            run = await self.group.plan(bus, name, rate, skips_key)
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

    async def _insist(self, call: Callable[[], Awaitable[_T]]) -> _T:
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

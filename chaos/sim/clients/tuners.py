"""An operator who changes the settings of a group while its handlers run."""

from __future__ import annotations

from contextlib import suppress
from copy import copy

from holdfast.chaos.checker.history import History
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.clients.crew import Crew
from holdfast.chaos.sim.services import Front
from holdfast.errors import HoldfastError


class Tuner(Actor):
    """Sets ``max_lease``, which the decorator lacks, and changes settings that the handlers have declared."""

    def __init__(self, front: Front, history: History, name: str, work: Crew) -> None:
        super().__init__(front, history, name)
        # The handlers keep their own options, as deployed code does.
        self._work = copy(work)

    async def live(self) -> None:
        rng, work = self.rng, self._work
        async with self.client() as bus:
            await self.pause(0.1, 1.0)
            while not self.stopping:
                work.max_lease = rng.choice(work.max_leases)
                work.attempts = rng.choice((2, 3, 8)) if work.dead_letter else 0
                work.initial_ms = rng.choice((100, 500, 1_500))
                work.max_unacked = rng.choice((20, 50_000))
                self.history.add(work.defined(self.now))
                with suppress(HoldfastError):  # The checker allows for a change that did not take effect.
                    await bus.put_group(work.group, work.definition())
                await self.pause(0.5, 3.0)

"""Simulates an operator who pauses and resumes the group of another guest."""

from __future__ import annotations

from contextlib import suppress

from holdfast.chaos.checker.history import History
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.services import Front
from holdfast.errors import HoldfastError, UnknownGroupError


class Pauser(Actor):
    """Notes nothing, because a pause excuses nothing: the group must keep all its promises."""

    def __init__(self, front: Front, history: History, group: str) -> None:
        super().__init__(front, history, f"pauser-{group}")
        self._group = group

    async def live(self) -> None:
        async with self.client() as bus:
            while not self.stopping:
                await self.pause(0.2, 1.5)
                with suppress(HoldfastError):
                    await bus.pause_group(self._group)
                await self.pause(0.0, self.rng.choice((0.01, 1.5)))
                with suppress(HoldfastError):
                    await bus.resume_group(self._group)
            # A pause that the network has held back can take effect after its resume.
            while True:
                await self.pause(0.1, 0.3)
                with suppress(HoldfastError):
                    with suppress(UnknownGroupError):
                        await bus.resume_group(self._group)
                    return

"""What the drills on overload have in common."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from holdfast.chaos.drills.crowds import Crowds
from holdfast.chaos.drills.gauges import Gauges
from holdfast.chaos.drills.load import LoadPlan
from holdfast.chaos.drills.processors import apart
from holdfast.chaos.drills.scene import Drill, Scene, Target


class UnderLoad(Drill):
    """A drill whose crowds send more than fits, beside the usual load; subclasses have ``press``."""

    needs = frozenset({"local"})
    plan = LoadPlan(replayers=0)

    @asynccontextmanager
    async def around(self, target: Target) -> AsyncIterator[None]:
        with apart(target):
            yield

    async def run(self, scene: Scene) -> None:
        crowds = Crowds(scene)
        try:
            await self.press(scene, crowds, Gauges(scene))
        finally:
            await crowds.end()

    async def press(self, scene: Scene, crowds: Crowds, gauges: Gauges) -> None:
        """Load the cluster, and require what has to hold."""
        raise NotImplementedError


@asynccontextmanager
async def watched(gauges: Gauges) -> AsyncIterator[None]:
    """Look at the brokers while the block runs."""
    gauges.start()
    try:
        yield
    finally:
        await gauges.stop()

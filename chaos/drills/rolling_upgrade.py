"""Defines the drill ``rolling-upgrade``."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from holdfast.chaos import released
from holdfast.chaos.drills.scene import Drill, Scene, Target
from holdfast.chaos.drills.target import LocalTarget


class RollingUpgrade(Drill):
    name = "rolling-upgrade"
    summary = "one broker after the other goes from the last release to this one, with a step back"
    needs = frozenset({"processes"})

    def find_releases(self) -> None:
        self._old = released.source(released.LAST_RELEASE)

    @asynccontextmanager
    async def around(self, target: Target) -> AsyncIterator[None]:
        for node in target.nodes:
            _of(target, node, self._old)
        yield

    async def run(self, scene: Scene) -> None:
        first, *others = await scene.target.followers()
        leader = await scene.target.leader()
        await self._restart(scene, first, None)
        # As long as one broker is of the old release, the others can return to it.
        await self._restart(scene, first, self._old)
        for node in (first, *others, leader):
            await self._restart(scene, node, None)
        with scene.fault("upgrade", "all", "to the rules of this release"):
            await (await scene.load.connect()).upgrade_cluster()
            await scene.until_acked()
        await scene.settle(0.5)

    async def _restart(self, scene: Scene, node: str, release: Path | None) -> None:
        what = "to this release" if release is None else "back to the last release"
        with scene.fault("restart", node, what):
            await scene.target.stop(node)
            _of(scene.target, node, release)
            await scene.target.start(node)
            await scene.target.until_serving(node)
            await scene.until_acked()
        await scene.settle(0.5)


def _of(target: Target, node: str, release: Path | None) -> None:
    """Which code a broker runs from its next start on."""
    assert isinstance(target, LocalTarget)
    target.broker(node).release = release

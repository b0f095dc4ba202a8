"""Time for tests that must pass however long the process is paused."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any, ParamSpec

from holdfast.chaos.sim.environment.loop import Loops
from holdfast.chaos.sim.environment.world import World
from holdfast.rpc.node.clock import SystemClock

_P = ParamSpec("_P")


def in_virtual_time[**P](test: Callable[_P, Coroutine[Any, Any, None]]) -> Callable[_P, None]:
    """Run a test without sockets or threads on a loop whose time passes only when all its tasks wait."""

    @wraps(test)
    def run(*args: _P.args, **kwargs: _P.kwargs) -> None:
        world = World(1)
        loops = Loops(world)
        task = loops.loop("client").create_task(test(*args, **kwargs))
        loops.run_ready()
        while not task.done():
            assert world.next_time() < float("inf"), "the test waits for ever"
            world.now = max(world.now, world.next_time())
            world.run_due()
            loops.run_ready()
        task.result()
        assert not loops.errors

    return run


class SkippingClock(SystemClock):
    """Replaces the running loop's clock. A real broker that gets this clock also follows ``skip_time``."""

    def __init__(self) -> None:
        self.skipped = 0.0
        asyncio.get_running_loop().time = self.monotonic  # type: ignore[method-assign]

    def monotonic(self) -> float:
        return time.monotonic() + self.skipped

    def wall_us(self) -> int:
        return super().wall_us() + int(self.skipped * 1e6)


def skip_time(seconds: float) -> None:
    """Put the running loop's clock forward for good, so that a generous limit ends when the test says so."""
    clock = getattr(asyncio.get_running_loop().time, "__self__", None)
    if not isinstance(clock, SkippingClock):
        clock = SkippingClock()
    clock.skipped += seconds


async def pass_time(seconds: float, step: float = 0.1) -> None:
    """Let time pass on a real loop without waiting. After each step, timers and sockets get a turn."""
    loop = asyncio.get_running_loop()
    end = loop.time() + seconds
    while loop.time() < end:
        skip_time(step)
        await asyncio.sleep(0.002)

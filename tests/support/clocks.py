"""Time for tests that must pass however long the process is paused."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any, ParamSpec

from holdfast.chaos.sim.loop import Loops
from holdfast.chaos.sim.world import World

_P = ParamSpec("_P")


def in_virtual_time(test: Callable[_P, Coroutine[Any, Any, None]]) -> Callable[_P, None]:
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


def skip_time(seconds: float) -> None:
    """Put the running loop's clock forward for good, so that a generous limit ends when the test says so."""
    loop = asyncio.get_running_loop()
    before = loop.time
    loop.time = lambda: before() + seconds  # type: ignore[method-assign]

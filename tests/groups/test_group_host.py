"""What drives the groups of a leader."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any

import pytest
import uvloop

from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.state.limits import StateLimits
from holdfast.rpc.runtime.group_host import GroupHost
from holdfast.storage.memory_store import MemoryStore


class Bridge:
    """Nothing happens."""

    progress = SimpleNamespace(topics_index=0, visible_index=0, applied_index=0)

    def stamp_us(self) -> int:
        return 0

    def inform(self, audience: object) -> None:
        pass

    def follow_groups(self, told: object) -> None:
        pass

    def report_needed(self, damage: object) -> None:
        pass


def host() -> GroupHost:
    return GroupHost(1, MemoryStore(), Bridge(), DeliverySettings(), StateLimits(), None)  # type: ignore[arg-type]


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_the_earliest_requested_tick_fires_once(run: Callable[[Coroutine[Any, Any, None]], None]) -> None:
    async def alarms() -> None:
        groups = host()
        loop, rung = asyncio.get_running_loop(), asyncio.Event()
        groups.live.tick = rung.set  # type: ignore[method-assign]
        for first, second in ((-1.0, 9.0), (9.0, -1.0), (9.0, 0.01), (0.0, 0.0)):
            groups._tick_by(loop.time() + first)
            groups._tick_by(loop.time() + second)
            await asyncio.wait_for(rung.wait(), 5)
            rung.clear()
            await asyncio.sleep(0.02)
            assert not rung.is_set(), "once"

    run(alarms())


async def test_a_fault_in_one_group_does_not_stop_the_clock_of_the_others(
    caplog: pytest.LogCaptureFixture,
) -> None:
    groups, done = host(), asyncio.Event()
    faults = iter([1, 2])

    def fail_once() -> None:
        if next(faults, None) is not None:
            raise ZeroDivisionError
        done.set()

    groups.live.tick = fail_once  # type: ignore[method-assign]
    groups._tick_by(0.0)
    await asyncio.wait_for(done.wait(), 5)
    assert caplog.text.count("failed unexpectedly") == 2

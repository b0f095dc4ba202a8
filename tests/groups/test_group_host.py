"""What drives the groups of a leader."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any

import pytest
import uvloop

from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.state.limits import StateLimits
from holdfast.errors import UnavailableError
from holdfast.rpc.runtime.coordinator import Coordinator
from holdfast.rpc.runtime.group_host import GroupHost
from holdfast.storage.memory_store import MemoryStore


class Bridge:
    """Nothing happens."""

    progress = SimpleNamespace(topics_index=0, visible_index=0, applied_index=0)

    def stamp_us(self) -> int:
        return 0

    def listen(self, callback: object) -> None:
        pass

    def inform(self, audience: object) -> None:
        pass

    def follow_groups(self, told: object) -> None:
        pass

    def report_needed(self, damage: object) -> None:
        pass


def host(**more: Any) -> GroupHost:
    return GroupHost(
        1, MemoryStore(), Bridge(), DeliverySettings(), StateLimits(), None, stopwatch=lambda: 0.0, **more
    )  # type: ignore[arg-type]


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


async def test_a_stream_that_awaits_its_admission_counts_as_the_leaders_delay() -> None:
    loop = asyncio.get_running_loop()
    coordinator = Coordinator(Bridge(), None, None)  # type: ignore[arg-type]
    groups, delay = host(oldest_arrival=lambda: coordinator.oldest_arrival() - 60), loop.create_future()
    groups.live.note_delay = lambda _, waited: delay.set_result(waited)  # type: ignore[method-assign]
    with coordinator.admitting():
        assert await asyncio.wait_for(delay, 5) >= 60
    groups.end(UnavailableError("over"))
    assert coordinator.oldest_arrival() == math.inf

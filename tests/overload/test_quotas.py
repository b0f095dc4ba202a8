"""Quotas, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from holdfast.chaos.sim.environment.loop import Loops
from holdfast.chaos.sim.environment.world import World
from holdfast.common.priorities import Priority
from holdfast.errors import QuotaExceededError, UnavailableError
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.caller import CALLER, Caller
from holdfast.rpc.node.clock import SystemClock
from holdfast.rpc.overload.quotas import Quotas
from holdfast.storage import quotas as rows
from holdfast.storage.memory_store import MemoryStore
from holdfast.v1 import quotas_pb2
from tests.support.rpc_fakes import START, FakeEngine

Work = Callable[[Quotas], Coroutine[Any, Any, None]]


def run(work: Work, *given: quotas_pb2.Quota, max_calls: int = 10) -> float:
    """Run in virtual time with these quotas; the seconds that it took."""
    store = MemoryStore()
    for quota in given:
        rows.write(store.writer(), quota.identity, quota.topic, quota.SerializeToString())
    store.commit()
    world = World(1)
    loops = Loops(world)
    loop = loops.loop("broker")

    async def begin() -> None:
        bridge = EngineBridge(loop, SystemClock(), START)
        bridge.attach(FakeEngine(bridge, store))
        quotas = Quotas(store, bridge, max_calls, 10_000)
        await quotas.catch_up()
        await work(quotas)

    began = world.now
    task = loop.create_task(begin())
    loops.run_ready()
    while not task.done():
        world.now = max(world.now, world.next_time())
        world.run_due()
        loops.run_ready()
    task.result()
    assert loops.errors == []
    return world.now - began


async def publish(quotas: Quotas, topic: str = "t", size: int = 100, *, refuse: bool = True) -> int:
    return await quotas.admit([(topic, size)], Priority.NORMAL, 10, refuse=refuse)


def test_first_a_hint_then_a_refusal() -> None:
    async def work(quotas: Quotas) -> None:
        pauses = [await publish(quotas) for _ in range(10)]
        assert pauses == [0, 0, 0, 0, 0, 100, 200, 300, 400, 500]
        with pytest.raises(QuotaExceededError, match="anonymous has used up its quota") as caught:
            await publish(quotas)
        assert caught.value.retry_after_ms == 500
        assert caught.value.metadata == {"cause": "quota", "identity": "anonymous"}
        await asyncio.sleep(0.5)
        assert await publish(quotas) == 100

    run(work, quotas_pb2.Quota(identity="*", bytes_per_second=1000))


def test_a_caller_that_follows_the_hints_is_never_refused() -> None:
    async def work(quotas: Quotas) -> None:
        for _ in range(1000):
            await asyncio.sleep(await publish(quotas, size=10) / 1000)

    took = run(work, quotas_pb2.Quota(identity="anonymous", requests_per_second=100))
    assert 9 < took < 10


def test_callers_that_take_no_refusals_are_answered_later() -> None:
    async def work(quotas: Quotas) -> None:
        for _ in range(50):
            assert await publish(quotas, refuse=False) in range(501)
        many = [asyncio.ensure_future(publish(quotas, refuse=False)) for _ in range(5)]
        ended = await asyncio.gather(*many, return_exceptions=True)
        refused = [error for error in ended if isinstance(error, QuotaExceededError)]
        assert len(refused) == 2, "no more are held than there is room for"

    took = run(work, quotas_pb2.Quota(identity="*", requests_per_second=10), max_calls=3)
    assert 4 < took < 5


def test_each_identity_and_topic_has_its_own() -> None:
    async def work(quotas: Quotas) -> None:
        async def use_up(publishes: int) -> None:
            for _ in range(publishes):
                await publish(quotas, "logs")
            with pytest.raises(QuotaExceededError, match="of topic logs") as caught:
                await publish(quotas, "logs")
            assert caught.value.metadata["topic"] == "logs"

        await use_up(2)
        assert await publish(quotas, "orders") == 0
        token = CALLER.set(Caller("billing"))
        try:
            await use_up(5)  # its own goes before that of all
        finally:
            CALLER.reset(token)

    run(
        work,
        quotas_pb2.Quota(identity="*", topic="logs", requests_per_second=2),
        quotas_pb2.Quota(identity="billing", topic="logs", requests_per_second=5),
    )


def test_a_publish_larger_than_the_quota_is_taken_and_paid_for() -> None:
    async def work(quotas: Quotas) -> None:
        assert await publish(quotas, size=1_000_000) == 29_500
        with pytest.raises(QuotaExceededError) as caught:
            await publish(quotas, size=1)
        assert caught.value.retry_after_ms == 29_500
        await asyncio.sleep(29.5)
        assert await publish(quotas, size=1)

    run(work, quotas_pb2.Quota(identity="*", bytes_per_second=1))


def test_streams() -> None:
    async def work(quotas: Quotas) -> None:
        with (
            quotas.stream(),
            quotas.stream(),
            pytest.raises(QuotaExceededError, match="2 open publish streams"),
            quotas.stream(),
        ):
            pass
        with quotas.stream():
            assert await publish(quotas) == 0, "nothing else is bounded"

    run(work, quotas_pb2.Quota(identity="*", streams=2))


def test_a_broker_that_stops_keeps_nobody_waiting() -> None:
    async def work(quotas: Quotas) -> None:
        await publish(quotas, size=200)
        held = asyncio.ensure_future(publish(quotas, refuse=False))
        await asyncio.sleep(0.1)
        quotas.close()
        with pytest.raises(UnavailableError):
            await held

    took = run(work, quotas_pb2.Quota(identity="*", bytes_per_second=100))
    assert took < 0.2

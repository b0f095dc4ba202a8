"""A client's life: opened again, closed while brokers are away, left in a hurry, called from elsewhere."""

from __future__ import annotations

import asyncio
import sys
from types import SimpleNamespace
from typing import Any

import pytest

import holdfast
from holdfast.errors import (
    ClosedError,
    DeadlineExceededError,
    FailedPreconditionError,
    HoldfastError,
    OverloadedError,
    UnknownTopicError,
)
from tests.support.fake_bus import FakeCluster

#: Seconds for what is to succeed, however busy the machine is.
PATIENCE = 30.0


def test_a_client_can_be_opened_in_one_event_loop_after_the_other() -> None:
    bus = holdfast.connect("127.0.0.1:1")

    async def lifespan() -> None:
        async with FakeCluster() as cluster:
            bus._endpoints = cluster.endpoints
            for _ in range(2):
                async with bus:
                    await bus.create_topic("t")
                    await bus.publish("t", b"0")
                with pytest.raises(ClosedError, match="has been closed"):
                    bus.publish("t", b"1")
            assert cluster.values("t") == [[b"0", b"0"]]

    asyncio.run(lifespan())
    asyncio.run(lifespan())


def test_a_client_whose_event_loop_has_ended_says_so_and_can_be_opened_again() -> None:
    bus = holdfast.connect("127.0.0.1:1")

    async def begin() -> None:
        async with FakeCluster() as cluster:
            bus._endpoints = cluster.endpoints
            await bus.start()

    async def go_on() -> None:
        with pytest.raises(FailedPreconditionError, match="has ended: open it again"):
            bus.publish("t", b"0")
        with pytest.raises(FailedPreconditionError, match="has ended: open it again"):
            await bus.topics()
        await begin()
        await bus.close()

    asyncio.run(begin())
    asyncio.run(go_on())


async def test_a_call_from_another_thread_or_loop_raises_and_stores_nothing() -> None:
    async with FakeCluster() as cluster, holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("t")

        async def publish() -> Any:
            return await bus.publish("t", b"wrong", idempotency_key="a")

        for call in (
            lambda: bus.publish("t", b"wrong"),
            lambda: bus.send("t", b"wrong"),
            lambda: asyncio.run(publish()),
            lambda: asyncio.run(bus.publish_many("t", [b"wrong"])),
            lambda: asyncio.run(bus.close()),
        ):
            with pytest.raises(FailedPreconditionError, match="another thread or loop: use"):
                await asyncio.to_thread(call)
        await bus.publish("t", b"right")
        assert cluster.values("t") == [[b"right"]]


async def test_closing_ends_while_the_cluster_is_away() -> None:
    async with FakeCluster() as cluster:
        bus = await holdfast.connect(cluster.endpoints, delivery_timeout=0.5).start()
        await bus.create_topic("t")
        await bus.publish("t", b"0", timeout=PATIENCE)
        await cluster.nodes[0].stop()
        bus.send("t", b"1")
        keyed = bus.publish("t", b"2", idempotency_key="a")
        async with asyncio.timeout(PATIENCE):
            with pytest.raises(DeadlineExceededError, match="not acknowledged within"):
                await bus.close()
        assert isinstance(keyed.exception(), HoldfastError)


@pytest.mark.parametrize(
    ("module", "function", "name"),
    [
        ("gevent.monkey", "is_module_patched", "threading"),
        ("eventlet.patcher", "is_monkey_patched", "thread"),
    ],
)
async def test_replaced_threads_are_an_error_at_once(
    monkeypatch: pytest.MonkeyPatch, module: str, function: str, name: str
) -> None:
    async with FakeCluster() as cluster:
        patched = [name]
        monkeypatch.setitem(sys.modules, "gevent", SimpleNamespace(getcurrent=object))
        monkeypatch.setitem(sys.modules, module, SimpleNamespace(**{function: patched.__contains__}))
        with pytest.raises(FailedPreconditionError, match="thread=False"):
            await holdfast.connect(cluster.endpoints).start()
        with pytest.raises(FailedPreconditionError, match="thread=False"):
            holdfast.connect_sync(cluster.endpoints, lazy=module == "gevent.monkey").run()
        patched.clear()
        async with holdfast.connect(cluster.endpoints):
            pass


class Stuck:
    """A subscription that cannot be closed in order."""

    def __init__(self) -> None:
        self.abandoned = False

    async def close(self) -> None:
        raise OverloadedError("acknowledgements did not become durable")

    async def abandon(self) -> None:
        self.abandoned = True
        raise ValueError("nor at once")


async def test_a_part_that_fails_to_end_does_not_skip_the_others() -> None:
    async with FakeCluster() as cluster:
        bus = await holdfast.connect(cluster.endpoints).start()
        await bus.create_topic("t")
        stuck = Stuck()
        bus._subscriptions.add(stuck)  # type: ignore[arg-type]
        bus.send("t", b"0")
        keyed = bus.publish("t", b"1", idempotency_key="a")
        with pytest.raises(OverloadedError, match="did not become durable"):
            await bus.close()
        await keyed
        assert stuck.abandoned
        assert sorted(cluster.values("t")[0]) == [b"0", b"1"]


async def test_records_sent_before_an_exception_are_delivered() -> None:
    async with FakeCluster() as cluster:

        async def fail() -> None:
            async with holdfast.connect(cluster.endpoints) as bus:
                await bus.create_topic("t")
                bus.send("t", b"0")
                bus.send("no", b"0")
                raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):
            await fail()
        assert cluster.values("t") == [[b"0"]]


async def test_concurrent_close_calls_both_wait_for_the_shutdown() -> None:
    async with FakeCluster() as cluster:
        bus = await holdfast.connect(cluster.endpoints).start()
        bus.send("no", b"0")
        results = await asyncio.gather(bus.close(), bus.close(), return_exceptions=True)
        assert [type(result) for result in results] == [UnknownTopicError, type(None)]
        with pytest.raises(ClosedError):
            bus.send("no", b"0")


async def test_acks_before_an_exception_arrive_although_the_member_was_not_closed(monkeypatch) -> None:
    async with FakeCluster() as cluster:

        async def fail() -> None:
            async with holdfast.connect(cluster.endpoints) as bus:
                await bus.create_topic("t")
                await bus.publish_many("t", [b"0", b"1"])
                member = await bus.subscribe("t", "g").__aenter__()
                (record,) = await member.take(1)
                # The member keeps its acks, as it does during a broker's ack interval.
                monkeypatch.setattr(member.link, "flush_soon", lambda: None)
                await bus.publish("t", b"2")
                record.ack()
                raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):
            await fail()
        assert list(cluster.committed.values()) == [1]

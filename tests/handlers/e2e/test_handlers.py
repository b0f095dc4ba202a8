"""Handlers on real brokers: what they return, raise and leave behind."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

import pytest

import holdfast
from holdfast import RejectRecord, Retry
from holdfast.errors import FailedPreconditionError, GroupConflictError, UnknownGroupError
from tests.support.delivery_kit import PATIENCE, Node, single
from tests.support.waiting import eventually


@dataclass
class Order:
    id: int
    price: float = 0.0


def connect(node: Node) -> holdfast.Client:
    return holdfast.connect(node.broker.client_address)


async def publish(bus: holdfast.Client, count: int) -> None:
    await bus.create_topic("orders", partitions=2)
    await publish_some(bus, count)


async def publish_some(bus: holdfast.Client, count: int) -> None:
    for i in range(count):
        bus.send("orders", b'{"id": %d}' % i, key=b"k%d" % (i % 8))
    await bus.flush()


async def until(condition: object, bus: holdfast.Client) -> None:
    """Run the handlers until ``condition()``; then stop them in order."""
    running = asyncio.ensure_future(bus.run(signals=False))
    try:
        await eventually(lambda: condition() or running.done())
        assert condition(), running
    finally:
        bus.stop()
        async with asyncio.timeout(PATIENCE):
            await running


@pytest.mark.quick
async def test_handlers_are_called_retried_and_given_up(tmp_path: Path) -> None:
    async with single(tmp_path) as node, connect(node) as bus:
        await publish(bus, 60)
        bus.send("orders", b"not json", key=b"k1")
        await bus.flush()
        calls: Counter[int] = Counter()

        @bus.subscriber(
            "orders",
            group="billing",
            ordering="key",
            concurrency=8,
            retry=Retry(attempts=3, initial=0.02, maximum=0.02),
            dead_letter="orders.dead",
        )
        async def bill(order: Order) -> None:
            calls[order.id] += 1
            if order.id == 5 and calls[5] == 1:
                raise ConnectionError("the first time only")
            if order.id == 6:
                raise ConnectionError("always")
            if order.id == 7:
                raise RejectRecord("no such customer")

        async def dead() -> list[holdfast.Record]:
            return [record async for record in bus.replay("orders.dead")]

        await until(lambda: len(calls) == 60 and calls[6] == 3, bus)
        async with asyncio.timeout(PATIENCE):
            await eventually(dead, lambda found: len(found) >= 3)
        assert calls == Counter(dict.fromkeys(range(60), 1)) + Counter({5: 1, 6: 2})
        letters = {record.value: record for record in await dead()}
        assert set(letters) == {b'{"id": 6}', b'{"id": 7}', b"not json"}
        assert b"always" in (letters[b'{"id": 6}'].header("holdfast-dead-errors") or b"")
        assert b"no such customer" in (letters[b'{"id": 7}'].header("holdfast-dead-errors") or b"")
        group = await bus.group("billing")
        assert sum(part.floor for part in group.partitions) == 61


async def test_a_handler_uses_the_groups_settings_for_options_that_it_omits(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with single(tmp_path) as node, connect(node) as bus:
        await publish(bus, 2)
        await bus.create_topic("orders.dead", partitions=1)
        retry = Retry(attempts=1)
        await bus.create_group(
            "billing", holdfast.GroupDefinition(topics=["orders"], retry=retry, dead_letter="orders.dead")
        )
        calls: list[int] = []

        @bus.subscriber("orders", group="billing")
        async def bill(order: Order) -> None:
            calls.append(order.id)
            raise RejectRecord("never") if order.id else ValueError("once")

        await until(lambda: len(calls) == 2, bus)
        letters = [letter async for letter in bus.dead_letters("orders.dead")]
        assert sorted(letter.errors[-1][1] for letter in letters) == ["ValueError: once", "never"]
        assert "failed, and goes to orders.dead (attempt 1 of 1)" in caplog.text


async def test_plain_functions_and_two_groups(tmp_path: Path) -> None:
    async with single(tmp_path) as node, connect(node) as bus:
        await publish(bus, 20)
        billed: set[int] = set()
        shipped: set[int] = set()

        @bus.subscriber("orders", group="billing", ordering="none", concurrency=4)
        def bill(order: Order) -> None:
            time.sleep(0.01)
            billed.add(order.id)

        @bus.subscriber("orders", group="shipping")
        async def ship(record: holdfast.Record) -> None:
            shipped.add(record.offset * 2 + record.partition)

        await until(lambda: len(billed) == 20 and len(shipped) == 20, bus)


async def test_run_raises_without_handlers_or_when_one_handler_conflicts_with_its_group(
    tmp_path: Path,
) -> None:
    async with single(tmp_path) as node, connect(node) as bus:
        await publish(bus, 1)
        with pytest.raises(FailedPreconditionError, match="no handlers"):
            await bus.run()
        member = bus.join("billing", holdfast.GroupDefinition(topics=["orders"], ordering="none"))
        async with asyncio.timeout(PATIENCE):
            await member.take(1)

        @bus.subscriber("orders", group="billing", ordering="key")
        async def bill(record: holdfast.Record) -> None: ...

        @bus.subscriber("orders", group="shipping")
        async def ship(record: holdfast.Record) -> None: ...

        async with asyncio.timeout(PATIENCE):
            with pytest.raises(GroupConflictError):
                await bus.run(signals=False)


_PROGRAM = """
import asyncio, sys, holdfast
bus = holdfast.connect(sys.argv[1])

@bus.subscriber("orders", group="billing", ordering="key", concurrency=4)
async def bill(record):
    print("begun", record.offset, flush=True)
    await asyncio.sleep(0.3)
    print("done", record.offset, flush=True)

async def main():
    async with bus:
        await bus.run()
    print("over", flush=True)

asyncio.run(main())
"""


async def test_a_signal_ends_a_program_in_order(tmp_path: Path) -> None:
    async with single(tmp_path) as node, connect(node) as bus:
        await publish(bus, 100)
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", _PROGRAM, node.broker.client_address, stdout=subprocess.PIPE
        )
        assert process.stdout is not None
        try:
            async with asyncio.timeout(PATIENCE):
                await process.stdout.readline()
                os.kill(process.pid, signal.SIGTERM)
                rest = (await process.stdout.read()).decode()
                assert await process.wait() == 0
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
        assert rest.rstrip().endswith("over")
        begun = rest.count("begun") + 1
        assert rest.count("done") == begun <= 4
        group = await bus.group("billing")
        settled = sum(part.floor + part.settled_above for part in group.partitions)
        assert settled == begun
        assert not group.members
        assert not [record for record in await bus.retries("billing") if record.attempts]


async def test_handlers_run_in_a_program_without_an_event_loop(tmp_path: Path) -> None:
    async with single(tmp_path) as node, connect(node) as bus:
        await publish(bus, 20)
        seen = await asyncio.to_thread(_handle_in_a_thread, node.broker.client_address)
        with pytest.raises(SystemExit):
            await asyncio.to_thread(_exit_in_a_handler, node.broker.client_address)
        assert [record.attempts for record in await bus.retries("exits")] == [1]
    assert seen == set(range(20))


async def test_a_stopped_handler_is_logged_while_a_long_job_goes_on(tmp_path: Path, caplog) -> None:
    began, may_end = asyncio.Event(), asyncio.Event()
    async with single(tmp_path) as node, connect(node) as bus:
        await publish(bus, 1)

        @bus.subscriber("orders", group="long")
        async def long_job(order: Order) -> None:
            began.set()
            await may_end.wait()

        @bus.subscriber("orders", group="exits")
        async def bill(order: Order) -> None:
            await began.wait()
            sys.exit(3)

        async def run() -> None:
            with pytest.raises(SystemExit):
                await bus.run(grace=600)

        running = asyncio.create_task(run())
        await eventually(lambda: "a handler has stopped" in caplog.text)
        assert not running.done()
        may_end.set()
        await running


def _exit_in_a_handler(address: str) -> None:
    with holdfast.connect_sync(address) as bus:

        @bus.subscriber("orders", group="exits", retry=holdfast.Retry(initial=60.0, maximum=60.0))
        def bill(order: Order) -> None:
            sys.exit(3)

        bus.run()


def _handle_in_a_thread(address: str) -> set[int]:
    seen: set[int] = set()
    with holdfast.connect_sync(address) as bus:

        @bus.subscriber("orders", group="billing", ordering="none", concurrency=4)
        def bill(order: Order) -> None:
            seen.add(order.id)
            if len(seen) == 20:
                bus.stop()

        bus.run()
    return seen


async def test_batches_and_partitions_that_move_between_two_clients(tmp_path: Path) -> None:
    said: list[tuple[str, str, int]] = []
    sizes: list[int] = []

    def include(bus: holdfast.Client, name: str) -> None:
        def came(partitions: list[tuple[str, int]]) -> None:
            said.extend((name, "came", n) for _, n in partitions)

        async def went(partitions: list[tuple[str, int]]) -> None:
            await asyncio.sleep(0.2)
            said.extend((name, "went", n) for _, n in partitions)

        @bus.subscriber(
            "orders",
            group="billing",
            semantics="exactly_once",
            batch=20,
            max_wait=0.05,
            retry=Retry(initial=0.02, maximum=0.02),
            dead_letter="orders.dead",
            on_assigned=came,
            on_revoked=went,
        )
        async def bill(orders: list[Order], records: list[holdfast.Record], tx: holdfast.Transaction) -> None:
            sizes.append(len(orders))
            for order, record in zip(orders, records, strict=True):
                if order.id == 33:
                    raise RejectRecord("no such customer")
                tx.publish("billed", b"%d" % order.id, key=record.key)

    async with single(tmp_path) as node, connect(node) as a, connect(node) as b:
        await publish(a, 100)
        await a.create_topic("billed", partitions=1)
        a.send("orders", b"not json", key=b"k1")
        await a.flush()
        include(a, "a")
        include(b, "b")
        first = asyncio.ensure_future(a.run(signals=False))

        async def billed() -> list[int]:
            return [int(record.value) async for record in a.replay("billed")]

        async with asyncio.timeout(PATIENCE):
            await eventually(billed, lambda found: len(found) >= 99)
        second = asyncio.ensure_future(b.run(signals=False))
        async with asyncio.timeout(PATIENCE):
            await eventually(lambda: len(said) >= 4)
            moved = said[2][2]
            assert said == [
                ("a", "came", 0),
                ("a", "came", 1),
                ("a", "went", moved),
                ("b", "came", moved),
            ]
            b.stop()
            await second
            await eventually(lambda: len(said) >= 6)
            a.stop()
            await first
        assert said[4:6] == [("b", "went", moved), ("a", "came", moved)]
        assert sorted(said[6:]) == [("a", "went", 0), ("a", "went", 1)]
        assert sorted(await billed()) == [n for n in range(100) if n != 33]
        letters = [record.value async for record in a.replay("orders.dead")]
        assert sorted(letters) == [b"not json", b'{"id": 33}']
        assert max(sizes) == 20


async def test_a_program_that_is_restarted_under_its_id_moves_nothing(tmp_path: Path) -> None:
    handled: Counter[str] = Counter()

    async def program(bus: holdfast.Client, member_id: str) -> asyncio.Task[None]:
        @bus.subscriber("orders", group="billing", ordering="partition")
        async def bill(order: Order) -> None:
            handled[member_id] += 1

        running = asyncio.create_task(bus.run(signals=False, member_id=member_id, static_grace=600))
        await eventually(owners, lambda found: member_id in found)
        return running

    async def owners() -> list[str]:
        try:
            return [partition.owner for partition in (await admin.group("billing")).partitions]
        except UnknownGroupError:
            return []

    async with single(tmp_path) as node, connect(node) as admin, connect(node) as a:
        await publish(admin, 0)
        first = await program(a, "a")
        async with connect(node) as b:
            second = await program(b, "b")
            shared = await owners()
            assert sorted(shared) == ["a", "b"]
            b.stop()
            await second
        await publish_some(admin, 40)
        async with asyncio.timeout(PATIENCE):
            await eventually(lambda: handled["a"])
        assert await owners() == shared, "it is expected back"
        async with connect(node) as b:
            second = await program(b, "b")
            async with asyncio.timeout(PATIENCE):
                await eventually(lambda: sum(handled.values()) >= 40)
            assert handled["b"], "what came meanwhile has waited"
            assert await owners() == shared
            a.stop()
            b.stop()
            await asyncio.gather(first, second)


async def test_a_paused_partition_is_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with single(tmp_path) as node, holdfast.connect(node.broker.client_address) as bus:
        await bus.create_topic("orders")
        await bus.publish_many("orders", [b"first", b"second"])

        @bus.subscriber("orders", group="billing")
        async def bill(record: holdfast.Record) -> None:
            raise holdfast.ParkRecord

        running = asyncio.create_task(bus.run(signals=False))
        async with asyncio.timeout(20):
            await eventually(lambda: "is paused" in caplog.text)
        assert "group billing: orders[0] is paused: offset 0 is parked" in caplog.text
        bus.stop()
        await running

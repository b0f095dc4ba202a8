"""Members of defined groups, from the SDK through gRPC to the log and back."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

import grpc
import pytest

import holdfast
from holdfast.client.model.events import AckRefused, Disconnected, Lost, TopicMissing
from holdfast.client.model.groups import GroupDefinition, Retry
from holdfast.client.model.types import Record
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.errors import (
    FencedError,
    GroupConflictError,
    InvalidArgumentError,
    UnknownGroupError,
    UnknownTopicError,
)
from holdfast.rpc.node.clock import SystemClock
from holdfast.rpc.process import server
from holdfast.v1 import bus_pb2
from tests.support.brokers import connect_to
from tests.support.delivery_kit import PATIENCE, leader_of, single, three
from tests.support.waiting import eventually


async def fill(bus: holdfast.Client, count: int, keys: int = 4, partitions: int = 2) -> None:
    await bus.create_topic("orders", partitions=partitions)
    for i in range(count):
        bus.send("orders", b"%d" % i, key=b"k%d" % (i % keys))
    await bus.flush()


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
async def test_every_record_is_handled_once_and_settled(tmp_path: Path, ordering: str) -> None:
    # Who is gone without a word is waited for, longer than this test is.
    async with single(tmp_path, delivery={"rejoin_ms": 60_000}) as node, connect_to(node) as bus:
        await fill(bus, 500)
        definition = GroupDefinition(topics=["orders"], ordering=ordering)  # type: ignore[arg-type]
        seen: list[Record] = []
        async with asyncio.timeout(PATIENCE), bus.join("billing", definition, max_in_flight=64) as member:
            async for record in member:
                seen.append(record)
                record.ack()
                if len(seen) == 500:
                    break
            await member.settled()
        assert Counter(record.value for record in seen) == Counter(b"%d" % i for i in range(500))
        if ordering != "none":
            queues: dict[object, list[int]] = defaultdict(list)
            for record in seen:
                queues[record.partition if ordering == "partition" else record.key].append(record.offset)
            assert all(offsets == sorted(offsets) for offsets in queues.values())
        group = await bus.group("billing")
        assert sum(part.floor for part in group.partitions) == 500
        async with asyncio.timeout(PATIENCE):
            await eventually(lambda: bus.group("billing"), lambda found: not found.members)


async def test_at_most_once_records_need_no_ack_and_survive_a_leader_change(tmp_path: Path) -> None:
    async with three(tmp_path) as nodes:
        leader = await leader_of(nodes)
        follower = next(node for node in nodes if node is not leader)
        async with connect_to(follower) as bus:
            await fill(bus, 500, partitions=1)
            definition = GroupDefinition(topics=["orders"], semantics="at_most_once")
            events: list[object] = []
            seen: list[bytes] = []
            async with (
                asyncio.timeout(2 * PATIENCE),
                bus.join("screen", definition, max_in_flight=20, on_event=events.append) as member,
            ):
                async for record in member:
                    seen.append(record.value)
                    if len(seen) == 101:
                        while member.link.core.records.open < 20:
                            await asyncio.sleep(0.01)
                        await leader.broker.stop()
                        while not any(isinstance(event, Disconnected) for event in events):
                            await asyncio.sleep(0.01)
                    if len(seen) == 500:
                        break
                (last := record).nack(error="too late")
        assert seen == [b"%d" % i for i in range(500)], "what had come before the leader went is handed over"
        assert not any(isinstance(event, Lost) for event in events)
        (refused,) = [event for event in events if isinstance(event, AckRefused)]
        assert (refused.first_offset, refused.error.reason) == (last.offset, "FAILED_PRECONDITION")


async def test_a_failed_record_comes_again_with_its_attempt_and_then_dies(tmp_path: Path) -> None:
    async with single(tmp_path) as node, connect_to(node) as bus:
        await fill(bus, 20)
        await bus.create_topic("orders.dead")
        definition = GroupDefinition(
            topics=["orders"],
            ordering="key",
            retry=Retry(attempts=3, initial=0.05, maximum=0.05),
            dead_letter="orders.dead",
        )
        attempts: list[int] = []
        done: set[bytes] = set()
        async with asyncio.timeout(PATIENCE), bus.join("billing", definition) as member:
            async for record in member:
                if record.value == b"5":
                    attempts.append(record.attempt)
                    record.nack(error="no price")
                else:
                    done.add(record.value)
                    record.ack()
                if len(attempts) == 3 and len(done) == 19:
                    break
            await member.settled()
        assert attempts == [1, 2, 3]
        async with asyncio.timeout(PATIENCE):
            dead = [record async for record in bus.replay("orders.dead")]
        assert [record.value for record in dead] == [b"5"]
        assert dead[0].header("holdfast-dead-attempts") == b"3"
        assert b"no price" in (dead[0].header("holdfast-dead-errors") or b"")
        group = await bus.group("billing")
        assert sum(part.floor for part in group.partitions) == 20
        assert await bus.retries("billing") == []


async def test_two_members_share_a_partition_by_key(tmp_path: Path) -> None:
    async with single(tmp_path) as node, connect_to(node) as bus:
        await fill(bus, 400, keys=8, partitions=1)
        definition = GroupDefinition(topics=["orders"], ordering="key")
        running: set[bytes | None] = set()
        order: dict[bytes | None, list[int]] = defaultdict(list)
        by: Counter[str] = Counter()
        left = 400
        over = asyncio.Event()

        async def work(name: str) -> None:
            nonlocal left
            async with bus.join("billing", definition, max_in_flight=4, name=name) as member:

                async def handle(record: Record) -> None:
                    nonlocal left
                    assert record.key not in running
                    running.add(record.key)
                    order[record.key].append(record.offset)
                    await asyncio.sleep(0)
                    running.discard(record.key)
                    by[name] += 1
                    record.ack()
                    left -= 1
                    if not left:
                        over.set()

                async def pull() -> None:
                    async for record in member:
                        await handle(record)

                pullers = [asyncio.create_task(pull()) for _ in range(4)]
                await over.wait()
                await member.settled()
                for puller in pullers:
                    puller.cancel()

        async with asyncio.timeout(PATIENCE):
            await asyncio.gather(work("a"), work("b"))
        assert all(offsets == sorted(offsets) for offsets in order.values())
        assert sum(len(offsets) for offsets in order.values()) == 400
        assert min(by.values()) > 0, by


async def test_acks_and_retries_outlive_the_leader(tmp_path: Path) -> None:
    async with three(tmp_path) as nodes:
        leader = await leader_of(nodes)
        others = [node for node in nodes if node is not leader]
        async with holdfast.connect([node.broker.client_address for node in others]) as bus:
            await fill(bus, 100, partitions=1)
            definition = GroupDefinition(
                topics=["orders"], ordering="key", retry=Retry(initial=0.5, maximum=0.5, jitter=0.0)
            )
            handled: Counter[bytes] = Counter()
            attempts: dict[bytes, int] = {}
            async with (
                asyncio.timeout(3 * PATIENCE),
                bus.join("billing", definition, max_in_flight=16) as member,
            ):
                async for record in member:
                    handled[record.value] += 1
                    attempts[record.value] = record.attempt
                    if record.value == b"7" and record.attempt == 1:
                        record.nack(error="later")
                        await member.settled()
                        await leader.close()
                    else:
                        record.ack()
                    if len(handled) == 100 and attempts[b"7"] == 2:
                        break
                await member.settled()
                offsets = member.committed
            assert attempts[b"7"] == 2
            assert handled[b"7"] == 2
            group = await bus.group("billing")
            assert sum(part.floor for part in group.partitions) == 100, (offsets, group)


async def test_an_unknown_group_unknown_topic_or_conflict_raises(tmp_path: Path) -> None:
    async with single(tmp_path) as node, connect_to(node) as bus:
        await bus.create_topic("orders")
        with pytest.raises(UnknownGroupError):
            await bus.join("nobody").take(1)
        with pytest.raises(UnknownTopicError):
            await bus.join("billing", GroupDefinition(topics=["nothing"])).take(1)
        first = bus.join("shipping", GroupDefinition(topics=["orders"], ordering="key"))
        async with asyncio.timeout(PATIENCE):
            await eventually(lambda: first.assignment)
        with pytest.raises(GroupConflictError) as caught:
            await bus.join("shipping", GroupDefinition(topics=["orders"], ordering="none")).take(1)
        assert caught.value.metadata["field"] == "ordering"
        await first.close()


async def test_invalid_settlement_arguments_are_refused_in_the_client(tmp_path: Path) -> None:
    """The client must refuse them, because a broker would end the member's stream."""
    async with single(tmp_path) as node, connect_to(node) as bus:
        await fill(bus, 1, partitions=1)
        week = 7 * 86_400.0
        async with (
            asyncio.timeout(PATIENCE),
            bus.join("billing", GroupDefinition(topics=["orders"])) as member,
        ):
            (record,) = await member.take(1)
            for field, ask in (("delay", record.nack), ("delay", record.park), ("seconds", record.extend)):
                for wrong in (week + 1, float("inf"), float("nan")):
                    with pytest.raises(InvalidArgumentError) as caught:
                        ask(wrong)
                    assert caught.value.metadata == {"field": field}
            error: Any = ValueError("the error itself, not its text")
            for tell in (partial(record.nack, None), partial(record.park, None), record.reject):
                with pytest.raises(InvalidArgumentError, match="give str"):
                    tell(error)
            record.extend(week)
            record.nack(-1.0)
            (again,) = await member.take(1)
            assert again.attempt == 2
            again.park(week)
            await member.settled()
        assert [it.parked for it in await bus.retries("billing")] == [True]


async def test_a_new_member_fences_an_old_member_with_the_same_id(tmp_path: Path) -> None:
    async with single(tmp_path) as node, connect_to(node) as bus:
        await fill(bus, 10)
        definition = GroupDefinition(topics=["orders"])
        lost: list[object] = []
        old = bus.join("billing", definition, member_id="worker-1", on_event=lost.append)
        async with asyncio.timeout(PATIENCE):
            (record,) = await old.take(1)
            new = bus.join("billing", definition, member_id="worker-1")
            again = await new.take(1)
            assert again[0].value == record.value
            with pytest.raises(FencedError):
                await _until_it_ends(old)
        assert not any(isinstance(event, Lost) for event in lost)
        await new.close()


async def _until_it_ends(member: holdfast.Membership) -> None:
    while await member.take(100):
        pass


async def test_a_running_record_of_a_vanished_member_loses_an_attempt(tmp_path: Path) -> None:
    async with single(tmp_path) as node, connect_to(node) as bus:
        await fill(bus, 2, keys=1, partitions=1)
        definition = GroupDefinition(topics=["orders"], ordering="key")
        first = bus.join("billing", definition)
        async with asyncio.timeout(PATIENCE):
            (begun,) = await first.take(10)  # the other one of its key waits
            second = bus.join("billing", definition)
            await eventually(lambda: second.assignment)
            vanished = asyncio.get_running_loop().time()
            await first.abandon()
            (again,) = await second.take(10)
        assert (again.offset, again.attempt) == (begun.offset, 2)
        # It might have been back: nobody else was given its record until its time was over.
        assert asyncio.get_running_loop().time() - vanished > 1.0
        again.ack()
        await second.close()


async def test_released_records_are_redelivered_in_order(tmp_path: Path) -> None:
    async with single(tmp_path) as node, connect_to(node) as bus:
        await bus.create_topic("orders")
        for i in range(30):
            await bus.publish("orders", b"%d" % i)
        member = bus.join("billing", GroupDefinition(topics=["orders"]), max_in_flight=30)
        seen: list[int] = []
        async with asyncio.timeout(PATIENCE):
            first = await member.take(5)
            for record in first:
                record.release()
            while len(seen) < 30:
                for record in await member.take(5):
                    seen.append(record.offset)
                    record.ack()
        assert seen == list(range(30))
        await member.close()


async def test_take_on_a_closed_member_yields_to_the_event_loop(tmp_path: Path) -> None:
    """``while not done: await take()``: the task that would set ``done`` gets its turn."""
    async with single(tmp_path) as node, connect_to(node) as bus:
        await fill(bus, 1)
        member = bus.join("g", GroupDefinition(topics=["orders"]))
        assert await member.take(1)
        await member.close()
        asked = 0

        async def careless() -> None:
            nonlocal asked
            while asked < 1000:
                asked += 1
                assert await member.take(1) == []

        task = asyncio.create_task(careless())
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert 0 < asked < 10
        await task


async def test_members_continue_when_one_of_their_topics_is_deleted(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The members are notified at once, and continue with the other topics."""
    events: list[holdfast.SubscriptionEvent] = []
    async with single(tmp_path) as node, connect_to(node) as bus:
        for topic in ("kept", "gone"):
            await bus.create_topic(topic)
            await bus.publish(topic, b"first")
        definition = GroupDefinition(topics=["kept", "gone"], ordering="key")
        async with bus.join("g", definition, on_event=events.append) as member, asyncio.timeout(PATIENCE):
            taken: list[Record] = []
            while len(taken) < 2:
                taken += await member.take(2)
            await bus.delete_topic("gone")
            await eventually(lambda: any(isinstance(event, TopicMissing) for event in events))
            await bus.publish("kept", b"second")
            for record in taken:
                record.ack()
            assert [(each.topic, each.value) for each in await member.take(2)] == [("kept", b"second")]
            assert member.assignment == {("kept", 0)}
    told = [event for event in events if isinstance(event, Lost | TopicMissing)]
    assert told == [Lost("gone", 0, 0), TopicMissing("gone")]
    said = [text for text in caplog.messages if "'gone'" in text]
    assert said == ["group g: topic 'gone' does not exist; waiting for it"]


async def test_a_stream_that_ends_without_a_leave_counts_as_a_crash(tmp_path: Path) -> None:
    """A killed process looks like this behind a follower, or when the system closes its connection."""
    async with single(tmp_path) as node, connect_to(node) as bus:
        await fill(bus, 1, partitions=1)
        definition = bus_pb2.GroupDefinition(topics=["orders"], ordering=bus_pb2.ORDERING_KEY)
        hello = bus_pb2.SubscribeStart(
            group="billing", protocol=2, member_id="m", definition=definition, concurrency=1, credits=10
        )
        async with asyncio.timeout(PATIENCE):
            call = node.bus.Subscribe()
            await call.write(bus_pb2.SubscribeRequest(start=hello))
            while (await call.read()).WhichOneof("kind") != "delivery":
                pass
            second = bus.join("billing")
            await eventually(lambda: second.assignment)
            await call.done_writing()
            (again,) = await second.take(10)
        assert again.attempt == 2
        again.ack()
        await second.close()


async def test_ack_confirmations_ride_on_a_delivery_or_are_sent_alone_when_idle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A confirmation waits for a delivery only while the member has records in flight."""
    patient = partial(DeliverySettings, confirmation_delay=PATIENCE)
    monkeypatch.setattr("holdfast.rpc.runtime.node.DeliverySettings", patient)
    async with single(tmp_path) as node, connect_to(node) as bus:
        await fill(bus, 3, keys=3, partitions=1)
        definition = bus_pb2.GroupDefinition(topics=["orders"], ordering=bus_pb2.ORDERING_KEY)
        hello = bus_pb2.SubscribeStart(
            group="billing", protocol=2, member_id="m", definition=definition, concurrency=1, credits=3
        )
        async with asyncio.timeout(PATIENCE):
            call = node.bus.Subscribe()
            slot, numbers, floor, got = 0, set[int](), 0, 0

            async def settle(number: int, offset: int) -> None:
                ack = bus_pb2.OffsetRuns(slot=slot, base=offset, runs=(0, 1))
                told = bus_pb2.Settle(number=number, acks=[ack])
                await call.write(bus_pb2.SubscribeRequest(settle=told))

            async def hear() -> str | None:
                nonlocal slot, floor, got
                told = await call.read()
                assert isinstance(told, bus_pb2.SubscribeResponse)
                kind = told.WhichOneof("kind")
                settled, committed = told.settled, told.committed
                if kind == "assignment":
                    slot = told.assignment.partitions[0].slot
                elif kind == "delivery":
                    got += len(told.delivery.records)
                    settled, committed = told.delivery.settled, told.delivery.committed
                if settled.number:
                    numbers.update((settled.number, *settled.also))
                for part in committed.offsets:
                    floor = part.offset
                return kind

            await call.write(bus_pb2.SubscribeRequest(start=hello))
            while got < 3:
                await hear()
            await settle(1, 1)
            await settle(2, 0)
            out = 2  # the record out, and the next
            while numbers != {1, 2}:
                await bus.publish("orders", b"", key=b"another-%d" % out)
                await call.write(bus_pb2.SubscribeRequest(credit=bus_pb2.Credit(records=1)))
                while (kind := await hear()) != "delivery":
                    assert kind not in ("settled", "committed")
                out += 1
            assert floor == 2
            for offset in range(2, out + 1):
                await settle(offset + 1, offset)
            while numbers != set(range(1, out + 2)) or floor != out + 1:
                assert await hear() != "delivery"
            call.cancel()


async def test_a_brokers_bounds_are_its_settings(tmp_path: Path) -> None:
    async with single(tmp_path, delivery={"max_sessions": 1}) as node, connect_to(node) as bus:
        await fill(bus, 1)
        definition = GroupDefinition(topics=["orders"], ordering="key")
        async with asyncio.timeout(PATIENCE), bus.join("billing", definition) as member:
            assert await member.take(1)
            call = node.bus.Subscribe()
            with pytest.raises(grpc.aio.AioRpcError, match="1 subscriptions on this broker"):
                await call.read()


async def test_a_running_record_of_a_killed_process_loses_an_attempt(tmp_path: Path) -> None:
    async with single(tmp_path) as node, connect_to(node) as bus:
        await fill(bus, 2, keys=1, partitions=1)
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", _CONSUMER, node.broker.client_address, stdout=subprocess.PIPE
        )
        assert process.stdout is not None
        async with asyncio.timeout(PATIENCE):
            assert await process.stdout.readline() == b"begun 0\n"
            second = bus.join("billing")
            await eventually(lambda: second.assignment)
            process.kill()
            await process.wait()
            (again,) = await second.take(10)
        assert (again.offset, again.attempt) == (0, 2)
        again.ack()
        await second.close()


@pytest.mark.release(but=["5"])
@pytest.mark.parametrize("haste", [1, 5])
async def test_a_frozen_process_keeps_its_partitions_for_20_seconds_at_most(tmp_path, monkeypatch, haste):
    """Its machine still confirms what is sent to it; nobody but its process can answer a ping."""
    pings = ("grpc.keepalive_time_ms", "grpc.keepalive_timeout_ms", "grpc.http2.ping_timeout_ms")
    options = tuple((name, value // haste if name in pings else value) for name, value in server.OPTIONS)
    monkeypatch.setattr(server, "OPTIONS", options)
    async with single(tmp_path) as node, connect_to(node) as bus:
        await fill(bus, 2, keys=1, partitions=1)
        definition = GroupDefinition(topics=["orders"], ack_timeout=5.0, retry=Retry(initial=0.01))
        await bus.create_group("billing", definition)
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", _FROZEN, node.broker.client_address, stdout=subprocess.PIPE
        )
        try:
            assert process.stdout is not None
            async with asyncio.timeout(PATIENCE):
                assert await process.stdout.readline() == b"begun 0\n"
            second = bus.join("billing")
            process.send_signal(signal.SIGSTOP)
            # A machine that is busy adds what it likes; without pings of the broker it takes a minute.
            async with asyncio.timeout(20.0 / haste + 25.0):
                (again, *_) = await second.take(10)
            assert (again.offset, again.attempt) == (0, 1)  # It held two records, so neither is charged.
            again.ack()
            await second.close()
        finally:
            process.kill()
            await process.wait()


_FROZEN = """
import asyncio, sys, holdfast

async def main():
    async with holdfast.connect(sys.argv[1]) as bus:
        (record,) = await bus.join("billing").take(1)
        print("begun", record.offset, flush=True)
        await asyncio.sleep(60)

asyncio.run(main())
"""


_CONSUMER = """
import asyncio, sys, holdfast

async def main():
    async with holdfast.connect(sys.argv[1]) as bus:
        member = bus.join("billing", holdfast.GroupDefinition(topics=["orders"], ordering="key"))
        (record,) = await member.take(10)
        print("begun", record.offset, flush=True)
        await asyncio.sleep(60)

asyncio.run(main())
"""


async def test_the_blocking_client_consumes_and_retries(tmp_path: Path) -> None:
    async with single(tmp_path) as node:
        attempts = await asyncio.to_thread(_consume_in_a_thread, node.broker.client_address)
    assert attempts == [(b"one", 1), (b"one", 2), (b"two", 1)]


def _consume_in_a_thread(address: str) -> list[tuple[bytes, int]]:
    attempts = []
    with holdfast.connect_sync(address) as bus:
        bus.create_topic("orders")
        bus.publish("orders", b"one")
        bus.publish("orders", b"two")
        definition = GroupDefinition(topics=["orders"], retry=Retry(initial=0.01))
        with bus.join("billing", definition) as member:
            for record in member:
                attempts.append((record.value, record.attempt))
                if record.attempt == 1 and record.value == b"one":
                    with pytest.raises(InvalidArgumentError):
                        record.nack(1e9)
                    record.nack(error="not yet")
                else:
                    record.ack()
                if record.value == b"two":
                    break
            member.settled()
    return attempts


async def test_a_blocking_member_gives_up_a_partition_with_its_prefetched_records(tmp_path: Path) -> None:
    begun, done = threading.Event(), threading.Event()

    def work(address: str) -> int:
        with holdfast.connect_sync(address) as bus, bus.join("billing") as member:
            for record in member:
                begun.set()
                done.wait(PATIENCE)
                record.ack()
                return record.partition
        raise AssertionError

    async with single(tmp_path, delivery={"handover_ms": 600_000}) as node, connect_to(node) as bus:
        await fill(bus, 40)
        await bus.create_group("billing", GroupDefinition(topics=["orders"]))
        working = asyncio.create_task(asyncio.to_thread(work, node.broker.client_address))
        try:
            await asyncio.to_thread(begun.wait, PATIENCE)
            async with asyncio.timeout(PATIENCE), bus.join("billing") as member:
                (record,) = await member.take(1)
                assert (record.offset, record.attempt) == (0, 1)
        finally:
            done.set()
        assert await working != record.partition


async def test_a_blocking_at_most_once_member_logs_the_records_lost_at_close(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with single(tmp_path) as node:
        await asyncio.to_thread(_take_two_of_ten, node.broker.client_address)
    assert "8 records of group screen are lost" in caplog.text


def _take_two_of_ten(address: str) -> None:
    with holdfast.connect_sync(address) as bus:
        bus.create_topic("ticks")
        bus.publish_many("ticks", [b"%d" % i for i in range(10)])
        with bus.join("screen", GroupDefinition(topics=["ticks"], semantics="at_most_once")) as member:
            assert [record.value for record in islice(member, 2)] == [b"0", b"1"]
            end = time.monotonic() + PATIENCE
            while member.subscription.link.core.records.open < 8 and time.monotonic() < end:
                time.sleep(0.01)


class _Clock(SystemClock):
    """A wall clock that is set."""

    skew_us = 0

    def wall_us(self) -> int:
        return super().wall_us() + self.skew_us


async def test_a_brief_forward_clock_jump_does_not_delay_a_retry(tmp_path: Path) -> None:
    clock = _Clock()
    async with single(tmp_path, clock) as node, connect_to(node) as bus:
        await fill(bus, 1, partitions=1)
        clock.skew_us = 3_600_000_000
        bus.send("orders", b"stamped an hour ahead")
        await bus.flush()
        clock.skew_us = 0
        definition = GroupDefinition(
            topics=["orders"], ordering="none", retry=Retry(initial=0.4, maximum=0.4, jitter=0.0)
        )
        async with asyncio.timeout(PATIENCE), bus.join("billing", definition) as member:
            (record,) = await member.take(1)
            at = asyncio.get_running_loop().time()
            record.nack(error="later")
            while True:
                (record,) = await member.take(1)
                record.ack()
                if record.attempt == 2:
                    break
            assert asyncio.get_running_loop().time() - at >= 0.4


async def test_a_consumer_may_hold_more_unsettled_bytes_than_it_prefetches(tmp_path: Path) -> None:
    """The consumer settles no record before it has all of them."""
    size, count = 100_000, 12
    async with single(tmp_path) as node, connect_to(node) as bus:
        await bus.create_topic("large")
        for _ in range(count):
            await bus.publish("large", bytes(size))
        member = bus.join("billing", topics="large", prefetch_bytes=2 * size)
        plain = bus.subscribe("large", "plain", prefetch_bytes=2 * size)
        for consumer in (member, plain):
            async with asyncio.timeout(PATIENCE), consumer:
                records: list[Record] = []
                async for record in consumer:
                    records.append(record)
                    if len(records) == count:
                        break
                for record in records:
                    record.ack()


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
async def test_a_record_handled_after_its_lease_had_ended_is_not_handled_again(
    tmp_path: Path, ordering: Any
) -> None:
    """As when a handler has blocked the event loop for longer than the ack timeout."""
    definition = GroupDefinition(
        topics=["orders"], ordering=ordering, retry=Retry(initial=0.3, maximum=0.3, jitter=0.0), max_lease=0.1
    )
    async with single(tmp_path) as node, connect_to(node) as bus:
        await fill(bus, 1, partitions=1)
        async with asyncio.timeout(PATIENCE), bus.join("billing", definition) as member:
            (record,) = await member.take(1)
            await eventually(lambda: bus.retries("billing"))
            record.ack()
            await eventually(lambda: bus.lag("billing"), lambda found: not any(lag.records for lag in found))
            assert member.take_one() is None

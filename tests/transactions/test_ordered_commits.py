"""A client's concurrent delays, cancellations and transactions share commits, and each still acts alone."""

from __future__ import annotations

import asyncio
import random
from collections import Counter

import pytest

import holdfast
from holdfast.client.publishing.commit import Commit
from holdfast.client.transport.connection import Connection
from holdfast.cluster.levels import LATEST
from holdfast.errors import (
    DeadlineExceededError,
    DuplicateKeysError,
    InvalidArgumentError,
    NoLeaderError,
    OutcomeUnknownError,
    OverloadedError,
    PermissionDeniedError,
    SchemaError,
    StorageFullError,
    UnavailableError,
)
from holdfast.v1 import bus_pb2
from tests.support.sim_stage import OPTIONS, Stage, play


class Wire:
    """Notes each try of a transaction, and lets ``fault`` stand between the client and the broker."""

    def __init__(self):
        self.sizes = []
        self.in_flight = self.most_in_flight = 0
        self.fault = lambda request, send, tries: send()


@pytest.fixture
def wire(monkeypatch):
    wire, attempt = Wire(), Connection.attempt

    async def watch(self, method, request, timeout, tries=None, **more):
        def send():
            return attempt(self, method, request, timeout, tries, **more)

        if not isinstance(request, bus_pb2.TransactRequest):
            return await send()
        wire.sizes.append(len(request.delays) + sum(len(each.records) for each in request.appends))
        wire.in_flight += 1
        wire.most_in_flight = max(wire.most_in_flight, wire.in_flight)
        try:
            return await wire.fault(request, send, tries)
        finally:
            wire.in_flight -= 1

    monkeypatch.setattr(Connection, "attempt", watch)
    return wire


@pytest.fixture
async def bus(client, test):
    await client.create_topic("t", partitions=2, idempotency_ttl_ms=60_000)
    return client


def in_virtual_time(story):
    """Run a test on simulated brokers, where timeouts take no real time."""

    def run(wire):
        play(lambda bus, _: story_with_topic(bus, wire))

    async def story_with_topic(bus, wire):
        await bus.create_topic("t")
        await story(bus, wire)

    return run


def delay(bus, value, name=None, **options):
    return bus.publish_later("t", value, delay=3600, name=name, **options)


async def commit(bus, *values, keys=(None, None), **options):
    async with bus.transaction(**options) as tx:
        for value, key in zip(values, keys, strict=False):
            tx.publish("t", value, idempotency_key=key)
    return tx.result.acks


async def waiting(bus):
    return {each.name: each.value for each in await bus.delayed("t")}


async def values(bus):
    return sorted(each.value for each in await bus.delayed("t"))


def start(*calls):
    return [asyncio.ensure_future(call) for call in calls]


async def outcomes(calls):
    return [type(each).__name__ for each in await asyncio.gather(*calls, return_exceptions=True)]


async def test_a_burst_takes_few_requests_at_a_time_and_each_call_gets_its_own_result(bus, wire):
    names = [str(number) for number in range(2_000)]
    delayed = await asyncio.gather(*[delay(bus, name, name) for name in names])
    assert [(each.name, each.value.decode()) for each in delayed] == list(zip(names, names, strict=True))
    cancelled = await asyncio.gather(*[bus.cancel_delayed("t", str(n)) for n in range(1_500, 2_500)])
    assert cancelled == [True] * 500 + [False] * 500
    assert (len(wire.sizes), wire.most_in_flight <= 5) == (14, True)
    assert (set(await waiting(bus)), bus._commits._latest) == (set(names[:1_500]), {})


async def test_a_lone_call_is_sent_before_the_loop_turns(bus, wire):
    [call] = start(delay(bus, b"v", "n"))
    await asyncio.sleep(0)
    assert wire.sizes == [1]
    await call


async def test_merged_transactions_keep_their_positions_and_idempotency_keys(bus, test, wire):
    keys = [(None, None), ("c", None), (None, "a"), (None, "d"), ("b", "a"), ("b", None), ("e", None)]
    acks = await asyncio.gather(*[commit(bus, f"{n}x", f"{n}y", keys=each) for n, each in enumerate(keys)])
    stored = {(each.partition, each.offset): each.value.decode() for each in test.records("t")}
    found = [stored[ack.partition, ack.offset] + "!" * ack.duplicate for pair in acks for ack in pair]
    assert " ".join(found) == "0x 0y 1x 1y 2x 2y 3x 3y 4x 2y! 4x! 5y 6x 6y"
    assert (len(stored), wire.sizes) == (12, [2, 12])


async def test_transactions_that_refuse_a_partial_repeat_are_judged_one_by_one(bus):
    await commit(bus, b"old", keys=["old"])
    keys = [("a", "b"), ("c", "d"), ("e", "old"), ("f", "g")]
    calls = [commit(bus, b"x", b"y", keys=each, refuse_partial_repeat=True) for each in keys]
    assert await outcomes(calls) == ["tuple", "tuple", DuplicateKeysError.__name__, "tuple"]


async def test_a_refused_call_fails_no_other_and_the_order_holds(bus, wire):
    async def postpone_once(request, send, tries):
        if [change.record.value for change in request.delays] == [b"2"]:
            wire.fault = Wire().fault
            raise NoLeaderError("an election")
        return await send()

    wire.fault = postpone_once
    await bus.set_schema("t", {"type": "integer"})
    calls = [delay(bus, value, "n") for value in (b"1", b"2", b"3")]
    calls = [delay(bus, b"0", "first"), *calls, delay(bus, b'"text"', "n"), delay(bus, b"4", "other")]
    assert await outcomes(calls) == ["Delayed"] * 4 + [SchemaError.__name__, "Delayed"]
    assert await waiting(bus) == {"first": b"0", "n": b"3", "other": b"4"}


@pytest.mark.parametrize(("names", "alone"), [(100, 16), (10, 99)])
async def test_a_refused_burst_is_tried_in_smaller_merges_unless_it_repeats_names(bus, wire, names, alone):
    await bus.set_schema("t", {"type": "integer"})
    calls = [
        delay(bus, b"x" if n == 50 else b"%d" % n, f"n{n % names}" if n else "first") for n in range(100)
    ]
    assert await outcomes(calls) == ["Delayed"] * 50 + [SchemaError.__name__] + ["Delayed"] * 49
    assert sorted(map(int, await values(bus))) == sorted({0, *range(100 - names, 100)} - {50})
    assert wire.sizes.count(1) == 1 + alone


async def test_large_delays_share_requests_too(bus, wire):
    await asyncio.gather(*[delay(bus, bytes(100_000)) for _ in range(21)])
    assert wire.sizes == [1, 10, 10]


async def test_a_burst_for_one_name_shares_requests_and_the_last_call_wins(bus, wire):
    await asyncio.gather(*[delay(bus, b"%d" % number, "n") for number in range(600)])
    assert (await waiting(bus), len(wire.sizes) < 60) == ({"n": b"599"}, True)


@in_virtual_time
async def test_a_call_that_gives_up_fails_no_other_and_is_not_overtaken(bus, wire):
    async def hold(request, send, tries):
        if len(request.delays) > 1:
            await room.wait()
        return await send()

    room, wire.fault = asyncio.Event(), hold
    calls = start(delay(bus, b"0", "0"), delay(bus, b"1", "late", timeout=1), delay(bus, b"2", "left"))
    calls += start(delay(bus, b"3", "3"))
    await asyncio.sleep(0.5)
    calls[2].cancel()
    await asyncio.sleep(1)
    cancels = start(bus.cancel_delayed("t", "late"), bus.cancel_delayed("t", "left", timeout=0.1))
    await asyncio.sleep(0.2)
    cancels += start(bus.cancel_delayed("t", "left"))
    await asyncio.sleep(0.1)
    room.set()
    assert await outcomes(calls) == ["Delayed", "DeadlineExceededError", "CancelledError", "Delayed"]
    late, impatient, left = await asyncio.gather(*cancels, return_exceptions=True)
    assert (late, type(impatient), left) == (True, DeadlineExceededError, True)
    assert await values(bus) == [b"0", b"3"]


async def test_a_call_that_is_cancelled_before_its_request_is_not_sent(bus):
    first, second, *others = start(*[delay(bus, value) for value in (b"a", b"b", b"c", b"d")])
    asyncio.get_running_loop().call_soon(second.cancel)
    await asyncio.gather(first, *others)
    assert await values(bus) == [b"a", b"c", b"d"]


@in_virtual_time
async def test_a_full_disk_refuses_delays_but_holds_up_no_cancellation(bus, wire):
    async def refuse(request, send, tries):
        if not all(change.cancel for change in request.delays):
            raise StorageFullError("full")
        return await send()

    await delay(bus, b"v", "old")
    wire.fault = refuse
    calls = start(*[delay(bus, b"v", timeout=5) for _ in range(3)], bus.cancel_delayed("t", "old"))
    assert await outcomes(calls) == [StorageFullError.__name__] * 3 + ["bool"]


@in_virtual_time
async def test_calls_stay_merged_while_there_is_no_leader(bus, wire):
    async def refuse(request, send, tries):
        raise NoLeaderError("an election")

    wire.fault = refuse
    calls = start(*[delay(bus, b"v", timeout=30) for _ in range(20)])
    await asyncio.sleep(5)
    wire.fault, wire.sizes = Wire().fault, []
    await asyncio.sleep(5)
    assert (await outcomes(calls), sorted(wire.sizes)) == (["Delayed"] * 20, [1, 19])


@in_virtual_time
async def test_the_limit_of_idempotency_keys_fails_no_transaction_without_keys(bus, wire):
    async def refuse(request, send, tries):
        if request.appends[0].idempotency_keys:
            raise OverloadedError("too many idempotency keys are remembered")
        return await send()

    wire.fault = refuse
    calls = [commit(bus, b"v", keys=[key], timeout=5) for key in (None, None, "a", None)]
    assert await outcomes(calls) == ["tuple", "tuple", OverloadedError.__name__, "tuple"]


@in_virtual_time
async def test_a_key_in_only_one_of_its_topics_keeps_a_transaction_apart_from_those_without_keys(bus, wire):
    async def refuse(request, send, tries):
        if any(each.idempotency_keys for each in request.appends):
            raise OverloadedError("too many idempotency keys are remembered")
        return await send()

    async def commit_both(value, key=None):
        async with bus.transaction(timeout=5) as tx:
            tx.publish("t", value, idempotency_key=key)
            tx.publish("u", value)

    await bus.create_topic("u", partitions=1)
    wire.fault = refuse
    await outcomes([commit_both(b"1"), commit_both(b"2", "key"), commit_both(b"3")])
    assert sorted([record.value async for record in bus.replay("u")]) == [b"1", b"3"]


async def test_audited_cancellations_go_alone_because_brokers_store_their_audit_records_in_turn(bus, wire):
    await asyncio.gather(*[bus.cancel_delayed("t", name, audit=True) for name in "abcd"])
    assert wire.sizes == [1] * 4


@pytest.mark.parametrize("first_try", ["refused", "lost", "committed"])
def test_a_call_that_has_ended_is_not_stored_after_a_long_outage(wire, first_try):
    async def outage(request, send, tries):
        if len(request.delays) > 1 and first_try != "refused" and not tries.uncertain:
            if first_try == "committed":
                await send()
            tries.uncertain = True
        raise NoLeaderError("an election")

    async def story(bus, wire):
        wire.fault = outage
        calls = start(*[delay(bus, name, name, timeout=1 if name == "c" else 30) for name in "abcde"])
        await asyncio.sleep(1)
        calls[3].cancel()
        await asyncio.sleep(10)
        wire.fault = Wire().fault
        found = await outcomes(calls)
        assert found == ["Delayed", "Delayed", "DeadlineExceededError", "CancelledError", "Delayed"]
        assert "".join(sorted(await waiting(bus))) == ("abcde" if first_try == "committed" else "abe")

    in_virtual_time(story)(wire)


@pytest.mark.parametrize("arrives", ["before the refusal", "after the parts"])
async def test_a_lost_try_and_a_refused_retry_store_nothing_twice(bus, wire, arrives):
    async def lose_then_refuse(request, send, tries):
        if len(request.delays) < 2:
            return await send()
        if lost:
            raise PermissionDeniedError("the token has just expired")
        lost.append(send)
        if arrives == "before the refusal":
            await send()
        tries.uncertain = True
        raise UnavailableError("the connection broke")

    lost, wire.fault = [], lose_then_refuse
    calls = start(*[delay(bus, value) for value in (b"a", b"b", b"c")])
    found = await outcomes(calls)
    assert (await lost[0]()).repeated_call
    expected = "Delayed" if arrives == "after the parts" else OutcomeUnknownError.__name__
    assert found == ["Delayed", expected, expected]
    assert await values(bus) == [b"a", b"b", b"c"]


async def test_an_unexpected_error_after_the_commit_sends_no_part_again(bus, monkeypatch):
    monkeypatch.setattr(Commit, "_conclude", lambda *_: 1 / 0)
    assert await outcomes([delay(bus, value) for value in (b"a", b"b", b"c")]) == ["ZeroDivisionError"] * 3
    assert await values(bus) == [b"a", b"b", b"c"]


@pytest.mark.parametrize("seed", range(3))
def test_the_order_for_each_name_holds_across_a_change_of_leader(seed):
    stage, chance = Stage(seed, level=LATEST), random.Random(seed)
    process = stage.program()

    async def publish_and_delay(bus, name, value):
        async with bus.transaction(timeout=30) as tx:
            tx.publish("log", value)
            tx.publish_later("t", value, delay=3600, name=name)

    async def main():
        async with process.client(OPTIONS) as bus:
            await asyncio.gather(bus.create_topic("t"), bus.create_topic("log"))
            await asyncio.sleep(2)
            await bus.set_schema("t", {"type": "integer"})
            calls, expected, model, logged = [], [], {}, []
            for number in range(300):
                name, value, kind = str(chance.randrange(20)), b"%d" % number, chance.random()
                if kind < 0.3:
                    calls += start(bus.cancel_delayed("t", name, timeout=30))
                    expected.append(model.pop(name, None) is not None)
                elif kind < 0.35:
                    calls += start(delay(bus, b"invalid", name, timeout=30))
                    expected.append(SchemaError)
                elif kind < 0.5:
                    calls += start(publish_and_delay(bus, name, value))
                    expected.append(type(None))
                    logged.append(value)
                    model[name] = value
                else:
                    calls += start(delay(bus, value, name, timeout=30))
                    expected.append(holdfast.Delayed)
                    model[name] = value
            await calls[40]
            in_flight.set_result(None)
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert [each if isinstance(each, bool) else type(each) for each in results] == expected
            assert await waiting(bus) == model
            assert sorted([each.value async for each in bus.replay("log")]) == sorted(logged)

    in_flight = process.loop.create_future()
    try:
        task = process.loop.create_task(main())
        stage.until(in_flight)
        stage.sim.crash(stage.sim.leader().node_id)
        stage.until(task)
    finally:
        stage.front.close()


@pytest.mark.parametrize("seed", [0, *[pytest.param(n, marks=pytest.mark.release) for n in range(1, 30)]])
def test_calls_take_effect_once_and_in_order_despite_lost_answers_and_crashes(wire, seed):
    stage, chance = Stage(seed, level=LATEST), random.Random(seed)
    process, lost = stage.program(), []

    async def lose(request, send, tries):
        # For three of every five seconds, which is more than a round of retries, no answer arrives.
        if process.loop.time() % 5 > 3 and chance.random() > 0.3:
            return await send()
        if chance.random() < 0.2:
            await send()
        else:
            lost.append(send)
        if tries is not None:  # A revocation does not track its tries.
            tries.uncertain = True
        raise UnavailableError("the connection broke")

    async def call(bus, number, name, timeout):
        async with bus.transaction(timeout=timeout) as tx:
            tx.publish("log", b"%d" % number)
            tx.publish_later("t", b"%d" % number, delay=3600, name=name)
        return tx.result

    async def main():
        async with process.client(OPTIONS) as bus:
            await asyncio.gather(bus.create_topic("t"), bus.create_topic("log", partitions=1))
            await asyncio.sleep(2)
            wire.fault, calls, names = lose, [], [str(chance.randrange(60)) for _ in range(150)]
            for number, name in enumerate(names):
                calls += start(call(bus, number, name, 0.3 if number % 10 == 5 else 50))
                if number % 10 == 9:
                    calls[-1 - chance.randrange(3)].cancel()
                    await asyncio.sleep(chance.random() * 2)
            results = await asyncio.gather(*calls, return_exceptions=True)
            done = {n: each for n, each in enumerate(results) if not isinstance(each, BaseException)}
            assert set(done) >= {n for n in range(150) if n % 10 < 5}
            await outcomes([send() for send in lost])  # The lost requests arrive last.
            log = [int(each.value) async for each in bus.replay("log", linearizable=True)]
            assert len(log) == len(set(log))
            for number, result in done.items():
                assert (log[result.acks[0].offset], int(result.delayed[0].value)) == (number, number)
            for name in set(names):
                order = [n for n in log if n in done and names[n] == name]
                assert order == sorted(order)

    try:
        task = process.loop.create_task(main())
        assert stage.sim.run_until(lambda: wire.sizes, 10)
        for _ in range(2):
            stage.sim.run_for(chance.random())
            leader = stage.sim.elect().node_id
            stage.sim.crash(leader)
            stage.sim.run_for(1)
            stage.start(leader)
        stage.until(task)
    finally:
        stage.front.close()


async def test_a_burst_of_transactions_without_keys_is_spread_and_each_stays_in_one_partition(bus, wire):
    await bus.create_topic("jobs", partitions=4)

    async def job(number):
        async with bus.transaction() as tx:
            # Every other transaction has only keys, and must not use up a partition's turn.
            for step in "ab":
                tx.publish("jobs", f"{number}{step}", key="k" if number % 2 else None)
        return tx.result.acks

    acks = await asyncio.gather(*map(job, range(41)))
    assert max(wire.sizes) == 80
    stored = {(each.partition, each.offset): each.value.decode() async for each in bus.replay("jobs")}
    for number, (first, second) in enumerate(acks):
        assert (second.partition, second.offset) == (first.partition, first.offset + 1)
        assert stored[first.partition, first.offset] == f"{number}a"
    assert Counter(first.partition for first, _ in acks[2::2]) == dict.fromkeys(range(4), 5)
    assert len({first.partition for first, _ in acks[1::2]}) == 1


async def test_a_repeated_merge_is_told_its_places(bus, wire):
    async def send_twice(request, send, tries):
        await send()
        response = await send()
        assert response.repeated_call
        return response

    wire.fault = send_twice
    acks = await asyncio.gather(*[commit(bus, str(number)) for number in range(9)])
    stored = {(each.partition, each.offset): int(each.value) async for each in bus.replay("t")}
    assert [stored[ack.partition, ack.offset] for (ack,) in acks] == list(range(9)) == sorted(stored.values())
    assert len({ack.partition for (ack,) in acks[1:]}) == 2


@pytest.mark.parametrize("sizes", [[2], [1, 0], [1 << 31, 1 << 31, 1]])
async def test_part_sizes_that_do_not_fit_the_records_are_refused(bus, wire, sizes):
    def spoil(request, send, tries):
        request.appends[0].part_sizes.extend(sizes)
        return send()

    wire.fault = spoil
    with pytest.raises(InvalidArgumentError, match="add up to 1 records"):
        await commit(bus, "a")

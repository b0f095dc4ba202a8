"""A quick handler holds more records and gets a key's records in runs, at no cost to order or attempts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

import holdfast
from holdfast import Breaker, Record, RejectRecord, Retry, RetryLater, subscriber
from holdfast.client.consuming.member_core import MemberCore
from holdfast.client.model.handler_errors import ParkRecord
from holdfast.testing import TestBus
from tests.support.testbus import publish_at_once

#: With these options, ten records of a key come as one run, and record 4 is in its middle.
RUN: dict[str, Any] = {"group": "g", "ordering": "key", "concurrency": 2, "prefetch": 40}
ALL = list(range(10))
FAILED_ONCE = [*((n, 1) for n in ALL[:5]), (4, 2), *((n, 1) for n in ALL[5:])]


@pytest.fixture
async def bus(test: TestBus) -> TestBus:
    test.create_topic("t", 1)
    return test


@pytest.fixture
def sizes(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list that receives the number of records in each delivery."""
    seen, enqueue = [], MemberCore._enqueue

    def noting(self: MemberCore, *given: Any) -> None:
        seen.append(len(given[-1].offsets))
        enqueue(self, *given)

    monkeypatch.setattr(MemberCore, "_enqueue", noting)
    return seen


def worker(
    bus: TestBus, calls: list[Any], at_four: Callable[[Record], Any] | None = None, **options: Any
) -> str:
    """Start a worker whose calls take a second. The first call of record 4 also awaits ``at_four``."""

    async def handle(record: Record) -> None:
        is_first = (record.offset, 1) not in calls
        calls.append((record.offset, record.attempt))
        await bus.clock.sleep(1)
        if at_four and record.offset == 4 and is_first:
            await at_four(record)

    return bus.include(subscriber("t", **RUN | options)(handle))


def raising(error: Exception) -> Callable[[Record], None]:
    def fail(record: Record) -> None:
        raise error

    return fail


@pytest.mark.parametrize(
    ("options", "keys", "seconds", "largest"),
    [
        ({"ordering": "none"}, 1, 0, range(64, 300)),
        ({"ordering": "key"}, 1, 0, range(32, 300)),
        ({"ordering": "key", "fair_by": "key"}, 1, 0, range(32, 300)),
        ({"ordering": "none"}, 1, 1, [4]),
        ({"ordering": "key"}, 1, 1, [1]),
        ({"ordering": "key", "prefetch": 6}, 300, 0, [6]),
        ({"ordering": "none", "semantics": "at_most_once"}, 1, 0, [4]),
        ({"ordering": "key", "fair_by": "key", "tenant_concurrency": 9}, 1, 0, [1]),
        ({"ordering": "key", "fair_by": "key", "tenant_rate": 1000}, 1, 0, [1]),
    ],
    ids=str,
)
async def test_the_size_of_deliveries(bus, sizes, options, keys, seconds, largest) -> None:
    @bus.subscriber("t", group="g", concurrency=2, **options)
    async def handle(record: Record) -> None:
        if seconds:
            await bus.clock.sleep(seconds)

    await publish_at_once(bus, 300 if len(largest) > 1 else 40, keys)
    await bus.advance(30)
    assert max(sizes) in largest


@pytest.mark.parametrize(("ordering", "keys"), [("none", 1), ("key", 60), ("key", 6)])
async def test_a_worker_gives_records_back_when_its_calls_turn_slow(bus, sizes, ordering, keys) -> None:
    async def handle(record: Record) -> None:
        if record.value == b"slow":
            await bus.clock.sleep(30)

    async def relieve(record: Record) -> None:
        relieved.append(record.attempt)

    relieved: list[int] = []
    bus.subscriber("t", group="g", ordering=ordering)(handle)
    await publish_at_once(bus, 200, 200)
    await bus.settle()
    sizes.clear()
    await publish_at_once(bus, 60, keys, b"slow")
    await bus.advance(1)
    assert sizes[0] == 60
    assert sum(sizes) < 200, "the broker kept the old credits"
    bus.subscriber("t", group="g", ordering=ordering)(relieve)
    await bus.advance(1)
    assert relieved == [1] * (40 if keys == 6 else 58)


async def test_a_worker_that_turns_slow_keeps_no_job_beside_an_idle_worker(bus) -> None:
    async def handle(record: Record) -> None:
        if record.value == b"slow":
            begun.append(record.offset)
            await bus.clock.sleep(30)

    begun: list[int] = []
    for _ in range(3):
        bus.include(subscriber("t", group="g", ordering="none")(handle))
    await publish_at_once(bus, 600)
    await bus.settle()
    await publish_at_once(bus, 3, value=b"slow")
    await bus.advance(1)
    assert sorted(begun) == [600, 601, 602]


@pytest.mark.parametrize(
    "options",
    [{}, {"semantics": "exactly_once"}, {"fair_by": "key"}, {"breaker": Breaker(failures=1, rest=3)}],
    ids=str,
)
async def test_the_rest_of_a_run_waits_for_a_retry(bus, sizes, options) -> None:
    worker(bus, calls := [], raising(ValueError()), **options)
    await publish_at_once(bus, 10)
    await bus.advance(60)
    assert (sizes[0], calls) == (10, FAILED_ONCE)


@pytest.mark.parametrize("fault", ["timeout", "own nack", "kill"])
async def test_other_failures_in_a_run_repeat_one_record(bus, fault) -> None:
    at_four = {"timeout": lambda _: bus.clock.sleep(99), "own nack": Record.nack}.get(fault)
    member = worker(bus, calls := [], at_four, timeout=2)
    await publish_at_once(bus, 10)
    await bus.advance(4.5)
    if fault == "kill":
        bus.kill(member)
    worker(bus, calls)
    await bus.advance(30)
    assert calls == ([(n, 1) for n, _ in FAILED_ONCE] if fault == "kill" else FAILED_ONCE)


async def test_a_thread_that_nacks_its_record_stops_the_run(bus) -> None:
    @bus.subscriber("t", **RUN)
    def handle(record: Record) -> None:
        calls.append((record.offset, record.attempt))
        if calls[-1] == (4, 1):
            record.nack()

    calls: list[tuple[int, int]] = []
    await publish_at_once(bus, 10)
    await bus.advance(30)
    assert calls == FAILED_ONCE


@pytest.mark.parametrize("semantics", ["at_least_once", "exactly_once"])
@pytest.mark.parametrize("event", ["stop", "new leader", "dead letter"])
async def test_a_run_continues_in_order(bus, event, semantics) -> None:
    options = {"semantics": semantics, "dead_letter": "d"}
    member = worker(
        bus, calls := [], raising(RejectRecord("bad")) if event == "dead letter" else None, **options
    )
    await publish_at_once(bus, 10)
    await bus.advance(4.5)
    if event == "stop":
        bus.stop(member)
    elif event == "new leader":
        bus.restart_broker()
    worker(bus, calls, **options)
    await publish_at_once(bus, 2)
    await bus.advance(30)
    assert calls == [(n, 1) for n in range(12)]


@pytest.mark.parametrize(("action", "first"), [("retry_record", 4), ("discard_record", 5)])
async def test_an_operator_resolves_a_parked_record_of_a_run(bus, client, action, first) -> None:
    worker(bus, calls := [], raising(ParkRecord()))
    await publish_at_once(bus, 10)
    await bus.advance(30)
    (stuck,) = await client.stuck_records("g")
    await getattr(client, action)("g", stuck)
    await bus.advance(30)
    assert calls == [(n, 1) for n in ALL[:5] + ALL[first:]]


async def test_a_run_counts_as_one_busy_handler(bus, client) -> None:
    worker(bus, [], lambda _: bus.clock.sleep(99))
    await publish_at_once(bus, 10)
    await bus.advance(60)
    (stuck,) = await client.stuck_records("g")
    assert (stuck.held_up, (await client.diagnose_group("g")).busy) == (5, 1)


async def test_a_seek_repeats_the_whole_run(bus, client) -> None:
    worker(bus, calls := [])
    await publish_at_once(bus, 10)
    await bus.advance(4.5)
    await client.seek_group("g", "t", "earliest")
    await bus.advance(30)
    assert calls[-10:] == [(n, 1) for n in ALL]


async def test_records_that_often_wait_behind_failures_lose_no_attempt(bus, monkeypatch) -> None:
    monkeypatch.setattr("holdfast.cluster.delivery.partition.flow.MOST_RELEASES", 3)

    @bus.subscriber("t", **RUN)
    async def handle(record: Record) -> None:
        if record.attempt == 1:
            raise RetryLater(0.1)

    await publish_at_once(bus, 10)
    await bus.advance(30)
    assert bus.attempts("g") == [1, 2] * 10


@pytest.mark.parametrize("ordering", ["key", "none"])
@pytest.mark.parametrize("done", [1, 11])
async def test_a_crash_repeats_only_the_running_record_and_charges_none(bus, ordering, done) -> None:
    @subscriber("wide", group="g", ordering=ordering, prefetch=40)
    async def handle(record: Record) -> None:
        await bus.clock.sleep(1)

    bus.create_topic("wide", 3)
    member = bus.include(handle)
    await publish_at_once(bus, 1, topic="wide")
    await bus.advance(2)
    await publish_at_once(bus, 20, 7, topic="wide")
    await bus.advance(done + 0.5)
    running = bus.calls("g")[-1]
    bus.kill(member)
    bus.include(handle)
    await bus.advance(60)
    places = [record[:3] for record in bus.calls("g")]
    assert (len(places), places.count(running[:3]), set(bus.attempts("g"))) == (22, 2, {1})


@pytest.mark.parametrize("before", [9, 40])
@pytest.mark.parametrize(("ordering", "keys"), [("none", 1), ("key", 1), ("key", 200)])
async def test_a_record_that_kills_a_quick_worker_is_found(bus, monkeypatch, ordering, keys, before) -> None:
    monkeypatch.setattr("holdfast.client.handlers.runner._TURN", 1e9)  # Real time must not send any acks.

    @subscriber("t", group="g", ordering=ordering, retry=Retry(attempts=3), dead_letter="d")
    async def handle(record: Record) -> None:
        if record.value == b"kills":
            bus.kill(bus.members[0])  # The acks of the records before it have not been sent.
            await bus.clock.sleep(1)

    await publish_at_once(bus, before, keys)
    await publish_at_once(bus, 1, value=b"kills")
    for _ in range(3 + 2):
        if not bus.members:
            bus.include(handle)
        await bus.advance(30)
    assert [letter.value for letter in bus.records("d")] == [b"kills"]


@pytest.mark.parametrize(
    "options", [{}, {"prefetch": 100}, {"fair_by": "key", "tenant_concurrency": 2}], ids=str
)
async def test_a_batch_waits_only_without_a_backlog(bus, options) -> None:
    @bus.subscriber("t", group="g", ordering="key", batch=100, max_wait=5, **options)
    async def handle(records: list[Record]) -> None:
        batches.append([record.offset for record in records])

    batches: list[list[int]] = []
    await publish_at_once(bus, 60, 3)
    await bus.advance(5.1)
    assert batches == [[n, n + 1, n + 2] for n in range(0, 60, 3)]
    await publish_at_once(bus, 3, 3)
    await bus.advance(4)
    assert len(batches) == 20


@pytest.mark.parametrize("cause", ["early ack", "tenants share a key"])
async def test_records_that_wait_behind_a_slow_call_lose_no_attempt(bus, cause) -> None:
    options = {} if cause == "early ack" else {"fair_by": "tenant", "concurrency": 2}

    @bus.subscriber("t", group="g", ordering="key", **options)
    async def handle(record: Record) -> None:
        if record.value == b"slow":
            if cause == "early ack":
                record.ack()
            await bus.clock.sleep(15)

    await publish_at_once(bus, 40, 40)
    await bus.settle()
    async with bus.transaction() as transaction:
        for name in ("slow", "a", "b"):
            transaction.publish("t", name.encode(), "k" if options else name, headers={"tenant": name})
    await bus.advance(30)
    assert bus.attempts("g") == [1] * 43


@pytest.mark.parametrize("semantics", ["at_least_once", "exactly_once"])
@pytest.mark.parametrize("has_heard", [True, False])
async def test_a_run_from_before_a_seek_does_not_count_at_a_new_leader(
    bus, client, monkeypatch, semantics, has_heard
) -> None:
    worker(bus, calls := [], semantics=semantics)
    await publish_at_once(bus, 10)
    await bus.advance(4.5)
    with monkeypatch.context() as patch:
        if not has_heard:
            patch.setattr(MemberCore, "receive", lambda *_: None)
        await client.seek_group("g", "t", "earliest")
        await bus.advance(0.1 if has_heard else 1)
    bus.restart_broker()
    await bus.advance(30)
    assert calls[-10:] == [(n, 1) for n in ALL]


async def test_a_member_of_join_gets_the_record_that_it_held_during_a_seek_again(bus, client) -> None:
    await client.put_group("g", holdfast.GroupDefinition(topics=["t"], ordering="key"))
    await publish_at_once(bus, 3)
    async with client.join("g") as member:
        (held,) = await member.take(1)
        await client.seek_group("g", "t", "earliest")
        await bus.advance(0.1)
        bus.restart_broker()
        await bus.advance(5)
        held.ack()
        await bus.advance(5)
        assert [record.offset for record in await member.take(1)] == [held.offset]

"""One number says how far a publish has come, whatever stopped it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from holdfast import Appender
from holdfast.cli.input.events import Event
from holdfast.client.transport.backoff import Backoff
from holdfast.client.transport.effects import REAL
from holdfast.client.transport.slow_link import LinkState
from holdfast.client.transport.turns import Turns
from holdfast.errors import (
    DeadlineExceededError,
    FailedPreconditionError,
    HoldfastError,
    InternalError,
    NoLeaderError,
    OutcomeUnknownError,
    OverloadedError,
    RecordTooLargeError,
    UnknownPartitionError,
)
from holdfast.records import DecodedBatch, check_batch, decode_batch
from holdfast.v1 import bus_pb2, topics_pb2

LIMIT = 100


class Broker:
    """Connection, leader and topic in one: stores a request whole or not at all, and a repeat never twice."""

    effects = REAL
    term = 1
    address = "model:1"

    def __init__(self, partitions: int = 3, idempotency_ttl_ms: int = 0) -> None:
        self.link = LinkState(now=lambda: 0.0)
        self.turns = Turns(self.link)
        self.partitions = partitions
        self.ttl_ms = idempotency_ttl_ms
        self.stored: list[bytes] = []
        self.batches: list[tuple[int, DecodedBatch]] = []
        self.requests = 0
        #: Called with the number of each request, before and after it is stored; may raise.
        self.before: Callable[[int], object] = lambda _: None
        self.after: Callable[[int], object] = lambda _: None
        #: By producer and partition.
        self._next: dict[tuple[int, int], int] = {}
        self._keys: set[bytes] = set()

    def backoff(self) -> Backoff:
        return Backoff(0.0001, 0.0001)

    async def leader(self, _timeout: float) -> Broker:
        return self

    async def newer_leader(self, _than: int, *, besides: str) -> bool:
        return False

    async def call(self, *_: Any) -> topics_pb2.Topic:
        limits = topics_pb2.TopicLimits(idempotency_ttl_ms=self.ttl_ms)
        return topics_pb2.Topic(name="t", partitions=self.partitions, limits=limits)

    async def unary(self, _method: Any, request: bus_pb2.PublishRequest, _timeout: float) -> Any:
        self.requests += 1
        number = self.requests
        await asyncio.sleep(0)
        self.before(number)
        response = self._publish(request)
        self.after(number)
        return response

    def _publish(self, request: bus_pb2.PublishRequest) -> bus_pb2.PublishResponse:
        for item in request.batches:
            check_batch(item.batch, max_record_bytes=LIMIT)
        response = bus_pb2.PublishResponse()
        for item in request.batches:
            batch, place = decode_batch(item.batch), (request.producer_id, item.partition)
            expected = self._next.get(place, 0)
            fresh = bool(item.idempotency_keys) or item.base_sequence == expected
            for index, value in enumerate(batch.values):
                key = item.idempotency_keys[index] if item.idempotency_keys else b""
                known = key in self._keys
                if key:
                    self._keys.add(key)
                    response.positions.add(partition=item.partition, offset=0, duplicate=known)
                if fresh and not known:
                    self.stored.append(value)
            if fresh:
                self.batches.append((item.partition, batch))
                self._next[place] = expected + len(batch.values)
            response.acks.add(partition=item.partition, base_offset=expected, count=len(batch.values))
        return response


def events(count: int, bad: int | None = None) -> list[Event]:
    found = [Event(b"%d" % number, b"k%d" % (number % 7), line=number + 2) for number in range(count)]
    if bad is not None:
        found[bad].value = b"x" * LIMIT
    return found


def appender(broker: Broker, timeout: float = 30.0, **options: Any) -> Appender:
    client = SimpleNamespace(_connected=broker, _effects=broker.effects)
    return Appender(client, "t", source="orders.csv", timeout=timeout, **options)  # type: ignore[arg-type]


@pytest.mark.parametrize("bad", [0, 1, 499, 998, 999])
async def test_records_before_a_refused_one_are_stored_and_later_ones_are_not(bad: int) -> None:
    broker = Broker()
    records = events(1000, bad)
    appending = appender(broker)
    with pytest.raises(RecordTooLargeError, match=f"orders.csv line {bad + 2}: ") as refused:
        await appending.append(records)
    assert refused.value.metadata["line"] == str(bad + 2)
    assert sorted(broker.stored) == sorted(event.value for event in records[:bad])
    assert (appending.done, appending.doubtful) == (bad, 0)
    await appender(broker).append(records[appending.done + 1 :])  # the rest, as --skip does it
    assert sorted(broker.stored) == sorted(event.value for event in records if event is not records[bad])


@pytest.mark.parametrize("error", [OutcomeUnknownError, InternalError])
async def test_a_lost_answer_stores_nothing_twice(error: type[HoldfastError]) -> None:
    broker = Broker()

    def lose(number: int) -> None:
        if number % 2:
            raise error("the leader went away")

    broker.after = lose
    appending = appender(broker)
    for _ in range(3):
        await appending.append(events(100))
    assert len(broker.stored) == 300
    assert (appending.done, appending.doubtful) == (300, 0)


async def test_unanswered_records_are_counted_as_doubtful() -> None:
    broker = Broker()
    # The limit counts only after a failed try, so the first records are stored however late it is.
    appending = appender(broker, timeout=0.05)
    await appending.append(events(10))

    def lose(_number: int) -> None:
        raise OutcomeUnknownError("gone")

    broker.after = lose
    with pytest.raises(DeadlineExceededError, match="no acknowledgement within"):
        await appending.append(events(5))
    assert (appending.done, appending.doubtful) == (10, 5)
    with pytest.raises(FailedPreconditionError, match="use a new Appender"):
        await appending.append(events(5))


async def test_a_cancelled_append_waits_for_its_last_answer() -> None:
    broker = Broker()
    appending = appender(broker)
    task = asyncio.ensure_future(appending.append(events(10)))
    broker.before = lambda _: task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert len(broker.stored) == 10
    assert (appending.done, appending.doubtful) == (10, 0)
    broker.before = broker.after = lambda _: None
    await appending.append(events(10))
    assert len(broker.stored) == 20


async def test_batches_are_of_a_size_that_readers_like() -> None:
    broker = Broker()
    await appender(broker).append([Event(b"x")] * 10_000)
    assert max(len(batch.values) for _, batch in broker.batches) <= 4096
    assert len(broker.stored) == 10_000
    broker = Broker()
    await appender(broker).append([Event(b"x" * 90, b"%d" % n) for n in range(10_000)])
    assert broker.requests == 1


async def test_partition_headers_and_time_are_as_given() -> None:
    broker = Broker()
    exact = Event(b"v", b"k", 0, headers=(("a", b"1"), ("a", b"2")), partition=2)
    await appender(broker, headers=(("b", b"3"),), partition=1).append([exact, Event(b"w", b"k", 7)])
    (first, one), (second, other) = broker.batches
    assert (first, one.keys[:], one.timestamps_us, one.headers) == (
        *(2, [b"k"], [0]),
        [(("a", b"1"), ("a", b"2"), ("b", b"3"))],
    )
    assert (second, other.timestamps_us, other.headers) == (1, [7], [(("b", b"3"),)])


async def test_a_partition_that_is_not_there_is_refused_with_its_line() -> None:
    broker = Broker()
    records = events(10)
    records[6].partition = 3
    with pytest.raises(UnknownPartitionError, match=r"line 8: .* partitions 0 to 2, not 3"):
        await appender(broker).append(records)
    assert len(broker.stored) == 6


async def test_idempotency_keys_of_records_stored_before() -> None:
    broker = Broker(idempotency_ttl_ms=60_000)
    records = [Event(b"%d" % n, idempotency_key=b"%d" % (n // 2)) for n in range(3000)]
    appending = appender(broker)
    acks = await appending.append(records)
    assert (appending.done, appending.repeated, len(acks)) == (3000, 1500, 1500)
    assert len(broker.stored) == 1500
    assert broker.requests == 12, "a call has 250 keys, so that its commit delays no heartbeat"
    with pytest.raises(FailedPreconditionError, match="--idempotency-ttl"):
        await appender(Broker()).append(records)


async def test_concurrent_calls_with_and_without_idempotency_keys_store_each_record_once() -> None:
    broker = Broker(partitions=1, idempotency_ttl_ms=60_000)
    appending, keyed = appender(broker), Event(b"k", idempotency_key=b"1")
    await asyncio.gather(*[appending.append([Event(value), keyed]) for value in (b"a", b"b")])
    assert broker.stored == [b"a", b"k", b"b"]


def test_publish_names_the_backlog_limit_that_holds_it_up(commands):
    commands("topic create orders --backlog ledger=10")

    @commands.bus.subscriber("orders", group="ledger")
    async def hang(_: int):
        await commands.test.clock.sleep(999)

    commands.bus.publish_many("orders", range(12))
    commands.test.advance(3)
    printed = commands("publish orders 1 --timeout 0.5", status=1).err
    assert "ledger" in printed
    assert "limit" in printed


async def test_the_next_request_waits_for_the_pause_that_the_broker_asks_for():
    broker, times = Broker(), []
    broker.before = lambda _: times.append(asyncio.get_running_loop().time())
    broker._publish = lambda _: bus_pb2.PublishResponse(pause_ms=20)
    appending = appender(broker)
    for _ in range(2):
        await appending.append(events(1))
    assert times[1] - times[0] > 0.019


@pytest.mark.parametrize("error", [DeadlineExceededError, NoLeaderError])
async def test_an_attempt_that_the_deadline_cuts_short_does_not_hide_the_refusal(error, monkeypatch):
    broker, loop = Broker(), asyncio.get_running_loop()

    def fail(number, now=loop.time):
        if number == 1:
            raise OverloadedError("the backlog limit")
        monkeypatch.setattr(loop, "time", lambda: now() + 30)
        raise error("no time left")

    broker.before = fail
    with pytest.raises(DeadlineExceededError, match="the backlog limit"):
        await appender(broker).append(events(1))

"""A handler's ready transactions commit as one, and each still succeeds or fails alone."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from holdfast import Record, Retry, Transaction, subscriber
from holdfast.client.handlers.definition.shared_member import _shared_options
from holdfast.client.publishing import merged_commits
from holdfast.client.transport.connection import Connection
from holdfast.errors import OutcomeUnknownError, OverloadedError, UnavailableError
from holdfast.rpc.services.publish.publish_traces import traced_by_headers
from holdfast.testing import TestBus
from holdfast.v1 import bus_pb2

ONCE = {"group": "g", "semantics": "exactly_once", "ordering": "key", "concurrency": 16, "prefetch": 400}
LAST_TRY = {"retry": Retry(attempts=1), "dead_letter": "dead"}


class Wire:
    """Notes each try of a transaction, and lets ``fault`` stand between the client and the broker."""

    def __init__(self):
        self.requests = []
        self.fault = lambda request, send, tries: send()

    @property
    def sizes(self):
        return [len(values_of(request)) for request in self.requests]


def values_of(request):
    return [record.value for topic in request.appends for record in topic.records]


@pytest.fixture
def wire(monkeypatch):
    wire, attempt = Wire(), Connection.attempt

    async def watch(self, method, request, timeout, tries=None, **more):
        def send():
            return attempt(self, method, request, timeout, tries, **more)

        if not (isinstance(request, bus_pb2.TransactRequest) and request.consume):
            return await send()
        wire.requests.append(request)
        return await wire.fault(request, send, tries)

    monkeypatch.setattr(Connection, "attempt", watch)
    return wire


@pytest.fixture
async def test(client):
    async with TestBus(client) as test:
        await client.create_topic("out", partitions=1, idempotency_ttl_ms=60_000)
        await client.create_topic("other", partitions=4)
        yield test


async def copy(record: Record, tx: Transaction) -> None:
    tx.publish("out", record.value, key=record.key)


async def run(bus, count, handle=copy, keys=1_000, is_traced=False, **options):
    """Start a worker, give it a backlog of numbers, and return the numbers in the topic ``out``."""
    bus.create_topic("in", 3)
    bus.include(subscriber("in", **ONCE | options)(handle))
    await bus.settle()
    async with bus.transaction() as tx:
        for number in range(count):
            headers = {"traceparent": f"00-{number + 1:032x}-{1:016x}-01"} if is_traced else None
            tx.publish("in", b"%d" % number, key=b"%d" % (number % keys), headers=headers)
    await bus.advance(5)
    return [int(record.value) for record in bus.records("out")]


async def test_ready_transactions_commit_as_one(test, wire):
    assert sorted(await run(test, 300)) == list(range(300))
    assert len(wire.requests) <= 6


async def test_the_partitions_of_a_handler_with_default_options_share_commits(test, wire):
    await run(test, 90, ordering="partition", concurrency=None, prefetch=None)
    assert (sum(wire.sizes), max(wire.sizes)) == (90, 3)
    assert len(wire.requests) < 45


async def test_an_explicit_concurrency_of_one_commits_each_record_before_the_next_call(test, wire):
    stored = []

    async def handle(record: Record, tx: Transaction) -> None:
        stored.append(len(test.records("out")))
        await copy(record, tx)

    await run(test, 12, handle, concurrency=1)
    assert stored == list(range(12))


def test_handlers_that_form_one_member_obey_the_explicit_concurrency_of_any():
    team = [subscriber("in", **ONCE | {"concurrency": each})(copy) for each in (None, 1)]
    assert [each.options.is_serial for each in team] == [False, True]
    assert _shared_options(team).is_serial


async def test_each_part_learns_the_places_of_its_own_records(test, wire):
    transactions = {}

    async def handle(record: Record, tx: Transaction) -> None:
        topics = ["other", "out", "other"] if int(record.value) % 2 else ["out", "other"]
        for at, topic in enumerate(topics):
            tx.publish(topic, record.value, key=b"%d" % (record.offset + at))
        transactions[record.value] = tx, topics

    await run(test, 40, handle)
    stored = {each[:3]: each.value for topic in ("out", "other") for each in test.records(topic)}
    for value, (tx, topics) in transactions.items():
        assert [ack.topic for ack in tx.result.acks] == topics
        assert {stored.pop((ack.topic, ack.partition, ack.offset)) for ack in tx.result.acks} == {value}
    assert (stored, max(wire.sizes) > 3) == ({}, True)


@pytest.mark.parametrize("fault", ["schema", "handler", "released"])
async def test_one_failure_fails_no_other_record(client, test, wire, fault):
    async def handle(record: Record, tx: Transaction) -> None:
        is_bad = record.value == b"7"
        tx.publish("out", b'"text"' if is_bad else record.value)
        if is_bad and fault == "handler":
            raise ValueError("bad")
        if is_bad and fault == "released" and not released:
            released.append(record.release())

    released = []
    await client.set_schema("out", {"type": "integer"})
    assert sorted(await run(test, 30, handle, **LAST_TRY)) == [n for n in range(30) if n != 7]
    assert len(test.dead_letters("dead")) == 1
    calls = Counter(record.value for record in test.calls("g"))
    assert {value for value, count in calls.items() if count > 1} <= {b"7"}


async def test_of_two_transactions_that_consume_one_record_only_one_is_stored(test):
    records, both = [], asyncio.Event()

    async def handle(record: Record, tx: Transaction) -> None:
        records.append(record)
        if len(records) == 2:
            both.set()
        await both.wait()
        if record is records[1]:
            tx.consume(records[0])
        if record in records[:2]:
            await copy(records[0], tx)

    assert len(await run(test, 2, handle)) == 1


async def test_a_part_that_brokers_keep_postponing_holds_up_no_other(test, wire):
    async def postpone(request, send, tries):
        if b"7" in values_of(request) and len(test.records("out")) < 59:
            raise OverloadedError("not now", retry_after_ms=5_000 if len(values_of(request)) > 1 else 0)
        return await send()

    wire.fault = postpone
    stored = await run(test, 60, prefetch=20)
    assert (sorted(stored), stored[-1], len(test.calls("g"))) == (list(range(60)), 7, 60)


async def test_a_lost_answer_is_asked_for_again_and_stores_nothing_twice(test, wire):
    async def lose_first(request, send, tries):
        response = await send()
        if len(wire.requests) == 1:
            tries.uncertain = True
            raise UnavailableError("the answer was lost")
        return response

    wire.fault = lose_first
    assert sorted(await run(test, 10)) == list(range(10))
    assert (wire.sizes, len(test.calls("g"))) == ([10, 10], 10)


async def test_an_unknown_outcome_reaches_every_part_and_costs_no_attempt(test, monkeypatch):
    errors, commit = [], merged_commits._Whole._commit

    async def time_out_once(self, tries):
        if errors:
            return await commit(self, tries)
        tries.uncertain = True
        raise OutcomeUnknownError("no answer")

    async def handle(record: Record, tx: Transaction) -> None:
        await copy(record, tx)
        try:
            await tx.commit()
        except OutcomeUnknownError as error:
            errors.append(error)
            raise

    monkeypatch.setattr(merged_commits._Whole, "_commit", time_out_once)
    assert sorted(await run(test, 10, handle, **LAST_TRY)) == list(range(10))
    assert len(set(map(id, errors))) == 10


async def test_a_killed_worker_stops_retrying_its_merged_commit(test, wire, monkeypatch):
    monkeypatch.setattr(merged_commits, "_LINGER_SECONDS", 3600)
    ended = asyncio.Event()

    async def hang(request, send, tries):
        test.kill(test.members[0])
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    wire.fault = hang
    assert await run(test, 10) == []
    await asyncio.wait_for(ended.wait(), 20)
    assert wire.sizes == [10]


@pytest.mark.parametrize("kind", ["large", "delay", "idempotency key", "other topic"])
async def test_unlike_transactions_go_alone(test, wire, kind):
    async def handle(record: Record, tx: Transaction) -> None:
        is_odd = kind if record.value == b"3" else ""
        tx.publish(
            "other" if is_odd == "other topic" else "out",
            record.value.ljust(20_000 if is_odd == "large" else 0),
            idempotency_key="k" if is_odd == "idempotency key" else None,
        )
        if is_odd == "delay":
            tx.publish_later("other", b"later", delay=1)

    await run(test, 10, handle)
    assert sorted(wire.sizes) == [1, 9]


async def test_a_merged_transaction_stays_within_the_limits_of_brokers(test, wire):
    async def handle(record: Record, tx: Transaction) -> None:
        for _ in range(100):
            tx.publish("out", record.value)

    assert len(await run(test, 25, handle)) == 2_500
    assert sorted(wire.sizes) == [500, 1_000, 1_000]


async def test_traces_follow_each_record(test, wire, monkeypatch):
    exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    around = []

    def watch(request, send, tries):
        if len(values_of(request)) > 1:
            around.append(trace.get_current_span())
        return send()

    wire.fault = watch
    assert len(await run(test, 150, is_traced=True)) == 150
    spans = {span.context.span_id: span for span in exporter.get_finished_spans()}
    for record in test.records("out"):
        publish = spans[trace.get_current_span(record.trace_context()).get_span_context().span_id]
        assert publish.attributes["messaging.holdfast.offset"] == record.offset
        assert spans[publish.parent.span_id].name == "process in"
        assert publish.context.trace_id == int(record.value) + 1
    assert sum(len(traced_by_headers(request, None)) for request in wire.requests) == 150
    assert set(around) == {trace.INVALID_SPAN}


@pytest.mark.parametrize("ordering", ["key", "partition"])
async def test_a_killer_among_waiting_commits_is_the_only_dead_letter_and_order_holds(test, ordering):
    crashes = []

    async def handle(record: Record, tx: Transaction) -> None:
        stored = {int(each.value) for each in test.records("out")} | {25}
        early.extend({int(record.value) - 10} - stored - set(range(-10, 0)))
        if record.value == b"25":
            crashes.append(record.attempt)
            test.kill(test.members[-1])
            test.include(subscriber("in", **ONCE | options)(handle))
            await asyncio.Event().wait()
        await copy(record, tx)

    early, options = [], {"ordering": ordering, "concurrency": None, **LAST_TRY}
    await run(test, 60, handle, keys=10, **options)
    await test.advance(120)
    stored = [int(record.value) for record in test.records("out")]
    assert sorted(stored, key=lambda n: n % 10) == [n for k in range(10) for n in range(k, 60, 10) if n != 25]
    assert (len(test.dead_letters("dead")), early) == (1, [])
    assert 1 <= len(crashes) <= 3

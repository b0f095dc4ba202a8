"""An event keeps its trace through an outbox."""

import asyncio
import sqlite3
from contextlib import closing
from datetime import UTC, datetime

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from holdfast import Record, connect
from holdfast.outbox import Relay, SqlAlchemyOutbox, SqliteOutbox
from holdfast.testing import TestBus

OWN = b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


def request(number, *, sampled=True):
    """Enter the span of a request, as a program without a tracer of its own would have it."""
    state = trace.TraceState([("vendor", "x")])
    context = trace.SpanContext(number, number, False, trace.TraceFlags(sampled), state)
    return trace.use_span(trace.NonRecordingSpan(context))


def parent(number, *, sampled=True):
    return b"00-%032x-%016x-%02x" % (number, number, sampled)


@pytest.fixture
def path(tmp_path):
    with closing(sqlite3.connect(tmp_path / "db")) as database, database:
        SqliteOutbox().create(database)
    return tmp_path / "db"


def put(path, **options):
    with closing(sqlite3.connect(path)) as database, database:
        SqliteOutbox().put(database, "orders", b"1", **options)


async def relayed(bus, path):
    async with TestBus(bus, patience=60) as test:
        if not bus.handlers:
            await bus.create_topic("orders", partitions=1)
        await bus.change_topic("orders", idempotency_ttl="1h")
        relay = Relay(bus, SqliteOutbox(), lambda: sqlite3.connect(path))
        running = asyncio.create_task(relay.run())
        await test.settle()
        relay.stop()
        await running
        return test.records("orders")


async def test_each_handler_continues_the_trace_of_its_own_request(path, monkeypatch):
    exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    with request(1):
        put(path)
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
    async with AsyncSession(engine) as db, db.begin():
        with request(2):
            await SqlAlchemyOutbox().put(db, "orders", b"2")
    await engine.dispose()
    bus = connect()

    @bus.subscriber("orders", group="billing")
    async def bill(record: Record) -> None:
        pass

    await relayed(bus, path)
    spans = exporter.get_finished_spans()
    assert len(spans) == 4  # The relay begins no trace of its own.
    for number in (1, 2):
        own = {span.name: span for span in spans if span.context.trace_id == number}
        assert own["send orders"].parent.span_id == number
        assert own["process orders"].parent.span_id == own["send orders"].context.span_id


@pytest.mark.parametrize(
    ("options", "carried"),
    [
        ({}, [parent(1), parent(2, sampled=False)]),
        ({"propagate_unsampled": False}, [parent(1), None]),
        ({"trace_context": False}, [None, None]),
    ],
)
async def test_the_relay_s_client_decides_what_a_record_carries_beside_the_caller_s_headers(
    path, options, carried
):
    with request(1):
        put(path, headers={"region": "eu"}, timestamp=datetime(2001, 1, 1, tzinfo=UTC))
    with request(2, sampled=False):
        put(path)
    put(path)
    with request(3):
        put(path, headers={"traceparent": OWN})
    found = [dict(record.headers) for record in await relayed(connect(**options), path)]
    assert [each.get("traceparent") for each in found] == [*carried, None, OWN]
    traced = {"traceparent": carried[0], "tracestate": b"vendor=x"} if carried[0] else {}
    assert found[0] == {"region": b"eu"} | traced

"""One trace for one event: from its publish through failures, death and redrive to the last consumer."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.id_generator import RandomIdGenerator
from opentelemetry.sdk.trace.sampling import ParentBasedTraceIdRatio

import holdfast
from holdfast import Retry
from holdfast.errors import UnknownTopicError
from holdfast.v1 import bus_pb2
from tests.support.brokers import single
from tests.support.otlp_receiver import Receiver, receiving, values


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with receiving() as made:
        yield made


class EvenIds(RandomIdGenerator):
    """Ids of ``count`` traces, of which a sampler keeps exactly its share."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._made = 0

    def generate_trace_id(self) -> int:
        self._made += 1
        return self._made << 64 | (2 * self._made - 1) * (1 << 63) // self._count


@contextmanager
def tracing(
    receiver: Receiver,
    monkeypatch: pytest.MonkeyPatch,
    ratio: float = 1.0,
    ids: RandomIdGenerator | None = None,
) -> Iterator[trace.Tracer]:
    """The program has set up tracing, as the service "shop"; in the end all has been exported."""
    provider = TracerProvider(
        sampler=ParentBasedTraceIdRatio(ratio), resource=Resource({"service.name": "shop"}), id_generator=ids
    )
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(receiver.endpoint, insecure=True)))
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    try:
        yield provider.get_tracer("shop")
    finally:
        provider.shutdown()


def telemetry(receiver: Receiver) -> dict[str, Any]:
    """Settings of a broker that begins no trace of its own."""
    return {"enabled": True, "otlp_endpoint": receiver.endpoint, "trace_ratio": 0.0}


@pytest.mark.quick
async def test_an_event_has_one_trace(
    tmp_path: Path, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    with tracing(receiver, monkeypatch) as tracer:
        async with (
            single(tmp_path, telemetry=telemetry(receiver)) as (broker, _),
            holdfast.connect(broker.client_address) as bus,
        ):
            for topic in ("orders", "orders.dead", "receipts"):
                await bus.create_topic(topic)
            mended = False
            posted = []
            done = asyncio.Event()

            @bus.subscriber(
                "orders", group="billing", retry=Retry(attempts=2, initial=0.001), dead_letter="orders.dead"
            )
            async def bill(order: bytes) -> None:
                if not mended:
                    raise ValueError("the till is shut")
                await bus.publish("receipts", order)

            @bus.subscriber("receipts", group="post")
            async def post(receipt: bytes) -> None:
                posted.append(receipt)
                if len(posted) == 2:
                    done.set()

            running = asyncio.create_task(bus.run(signals=False))
            await bus.publish("orders", b"of another trace: the offsets do not begin at 0")
            with tracer.start_as_current_span("checkout") as checkout:
                ack = await bus.publish("orders", b"2 books")
            async with asyncio.timeout(30):
                while len([letter async for letter in bus.dead_letters("orders.dead")]) < 2:
                    await asyncio.sleep(0.01)
                mended = True
                await bus.redrive_dead_letters("orders.dead")
                await done.wait()
            bus.stop()
            await running

    wanted = _bytes(checkout)
    found = {span.span_id: (service, span) for service, span in receiver.spans if span.trace_id == wanted}

    def path(service: str, span: Any) -> str:
        """The span's service and name behind those of its ancestors; fails when one is missing."""
        before = f"{path(*found[span.parent_span_id])} > " if span.parent_span_id else ""
        return f"{before}{span.name}" + (" (broker)" if service == "holdfast" else "")

    spans: dict[str, list[dict[str, Any]]] = {}
    for service, span in found.values():
        spans.setdefault(path(service, span), []).append(values(span.attributes))
    send = "checkout > send orders"
    assert {name: len(each) for name, each in spans.items()} == {
        "checkout": 1,
        send: 1,
        f"{send} > holdfast.publish (broker)": 1,
        f"{send} > process orders": 3,
        f"{send} > holdfast.dead_letter (broker)": 1,
        f"{send} > holdfast.redrive (broker)": 1,
        f"{send} > process orders > send receipts": 1,
        f"{send} > process orders > send receipts > holdfast.publish (broker)": 1,
        f"{send} > process orders > send receipts > process receipts": 1,
    }
    place = {
        "messaging.destination.name": "orders",
        "messaging.destination.partition.id": str(ack.partition),
        "messaging.holdfast.offset": 1,
    }
    assert ack.offset == 1
    for name in (
        "",
        " > holdfast.publish (broker)",
        " > holdfast.dead_letter (broker)",
        " > holdfast.redrive (broker)",
    ):
        (about,) = spans[send + name]
        assert place.items() <= about.items()
        assert about["messaging.operation.name"]
    (sent,) = spans[send]
    assert f"{sent['server.address']}:{sent['server.port']}" == broker.client_address
    attempts = [each.get("messaging.holdfast.redrives", 0) for each in spans[f"{send} > process orders"]]
    assert sorted(attempts) == [0, 0, 1]


@pytest.mark.parametrize("ratio", [0.01, 0.1])
async def test_sampling_keeps_whole_traces_or_nothing(
    ratio: float, tmp_path: Path, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each event fails, dies, is redriven, and then handled."""
    count = 100
    with tracing(receiver, monkeypatch, ratio, EvenIds(count)):
        async with (
            single(tmp_path, telemetry=telemetry(receiver)) as (broker, _),
            holdfast.connect(broker.client_address) as bus,
        ):
            left, mended = count, False
            await bus.create_topic("t.dead")

            @bus.subscriber("t", group="g", retry=Retry(attempts=1), dead_letter="t.dead")
            async def handle(value: bytes) -> None:
                nonlocal left
                if not mended:
                    raise ValueError
                left -= 1
                if not left:
                    bus.stop()

            running = asyncio.create_task(bus.run(signals=False))
            for number in range(count):
                await bus.publish("t", b"%d" % number)
            async with asyncio.timeout(60):
                while len([letter async for letter in bus.dead_letters("t.dead")]) < count:
                    await asyncio.sleep(0.01)
                mended = True
                await bus.redrive_dead_letters("t.dead")
                await running
    kept: dict[bytes, list[str]] = {}
    for _, span in receiver.spans:
        kept.setdefault(span.trace_id, []).append(span.name)
    assert len(kept) == count * ratio
    whole = [
        "holdfast.dead_letter",
        "holdfast.publish",
        "holdfast.redrive",
        "process t",
        "process t",
        "send t",
    ]
    assert [sorted(names) for names in kept.values()] == [whole] * len(kept)


async def test_the_records_of_a_transaction_have_spans(
    tmp_path: Path, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    with tracing(receiver, monkeypatch) as tracer:
        async with (
            single(tmp_path, telemetry=telemetry(receiver)) as (broker, _),
            holdfast.connect(broker.client_address) as bus,
        ):
            await bus.publish("t", b"before")
            with tracer.start_as_current_span("request"):
                async with bus.transaction() as tx:
                    tx.publish("t", b"1")
                    tx.publish("t", b"2")
                given_up = bus.transaction()
                given_up.publish("t", b"never")
                given_up.abandon()
                refused = bus.transaction()
                refused.publish("nowhere", b"")
                with pytest.raises(UnknownTopicError):
                    await refused.commit()
            records = [record async for record in bus.replay("t")]
    spans = {span.span_id: span for _, span in receiver.spans}
    (request,) = [span for span in spans.values() if span.name == "request"]
    sent = [span for span in spans.values() if span.parent_span_id == request.span_id]
    found = [values(span.attributes) for span in sent]
    assert [each.get("messaging.holdfast.offset") for each in found] == [1, 2, None, None]
    assert [each.get("messaging.holdfast.committed") for each in found] == [None, None, False, None]
    assert [each.get("error.type") for each in found] == [None, None, None, "UnknownTopicError"]
    stored = [span for span in spans.values() if span.parent_span_id in {span.span_id for span in sent}]
    assert {span.name for span in stored} == {"holdfast.publish"}
    places = [values(span.attributes).get("messaging.holdfast.offset") for span in stored]
    assert sorted(places, key=str) == [1, 2, None], "what was given up was never sent"
    parents = [(record.header("traceparent") or b"").decode().split("-")[2] for record in records[1:]]
    assert parents == [span.span_id.hex() for span in sent[:2]]


async def test_consumers_in_other_languages_are_in_the_trace(
    tmp_path: Path, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Their records carry the context, and they say by a plain call that one failed."""
    with tracing(receiver, monkeypatch) as tracer:
        async with (
            single(tmp_path, telemetry=telemetry(receiver)) as (broker, client),
            holdfast.connect(broker.client_address) as bus,
        ):
            await bus.create_topic("t.dead")
            with tracer.start_as_current_span("request") as request:
                await bus.publish("t", b"1")
            definition = bus_pb2.GroupDefinition(topics=["t"], dead_letter_topic="t.dead")
            call = bus_pb2.ReceiveRequest(group="g", max_records=1, wait_ms=20_000, definition=definition)
            (received,) = (await client.bus.Receive(call, timeout=30)).records
            failed = bus_pb2.FailedRecord(token=received.token, kind=bus_pb2.NACK_KIND_REJECT, error="x")
            assert not (await client.bus.Settle(bus_pb2.SettleRequest(nacks=[failed]), timeout=20)).refused
            await bus.discard_dead_letters("t.dead")
    spans = {span.name: span for _, span in receiver.spans if span.trace_id == _bytes(request)}
    assert spans.keys() == {
        "request",
        "send t",
        "holdfast.publish",
        "holdfast.dead_letter",
        "holdfast.discard",
    }
    headers = {header.name: header.value.decode() for header in received.record.headers}
    sent = spans.pop("send t")
    assert headers["traceparent"].split("-")[1:3] == [sent.trace_id.hex(), sent.span_id.hex()]
    del spans["request"]
    assert {span.parent_span_id for span in spans.values()} == {sent.span_id}


def _bytes(span: trace.Span) -> bytes:
    return span.get_span_context().trace_id.to_bytes(16)


@pytest.mark.parametrize("propagate", [True, False])
async def test_contexts_that_are_not_sampled_may_stay_behind(
    tmp_path, receiver, monkeypatch, propagate
) -> None:
    with tracing(receiver, monkeypatch, 0.5, EvenIds(2)) as tracer:
        async with (
            single(tmp_path) as (broker, _),
            holdfast.connect(broker.client_address, propagate_unsampled=propagate) as bus,
        ):
            await bus.update_topic("t", idempotency_ttl_ms=60_000)
            for name in ("sampled", "not sampled"):
                with tracer.start_as_current_span(name):
                    await bus.publish("t", b"")
                    await bus.publish_many("t", [b""])
                    await bus.publish("t", b"", idempotency_key=name)
                    async with bus.transaction() as transaction:
                        transaction.publish("t", b"")
            carried = [record.header("traceparent") is not None async for record in bus.replay("t")]
    assert carried == [True] * 4 + [propagate] * 4


@pytest.mark.parametrize("wanted", [True, False])
async def test_a_backend_for_traces_can_be_spared_the_metrics(tmp_path, receiver, wanted):
    settings = telemetry(receiver) | {"trace_ratio": 1.0, "otlp_metrics": wanted}
    async with single(tmp_path, telemetry=settings) as (_, client):
        await client.publish(b"x")
    assert receiver.spans
    assert bool(receiver.metrics) == wanted


async def test_handlers_link_to_the_publish_when_asked_to(tmp_path, receiver, monkeypatch):
    with tracing(receiver, monkeypatch) as tracer:
        async with (
            single(tmp_path) as (broker, _),
            holdfast.connect(broker.client_address, trace_context="links") as bus,
        ):

            @bus.subscriber("t", group="g")
            async def handle(value: bytes) -> None:
                bus.stop()

            with tracer.start_as_current_span("checkout"):
                await bus.publish("t", b"x")
            await bus.run(signals=False)
    spans = {span.name: span for _, span in receiver.spans}
    assert spans["process t"].trace_id != spans["send t"].trace_id
    assert [link.span_id for link in spans["process t"].links] == [spans["send t"].span_id]

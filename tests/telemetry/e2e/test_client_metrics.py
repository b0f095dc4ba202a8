"""Metrics of a client by OpenTelemetry's conventions for messaging, with a real broker."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
from opentelemetry import metrics
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

import holdfast
from holdfast import Retry
from holdfast.client.telemetry.metrics import client_metrics
from holdfast.errors import DeadlineExceededError, UnknownTopicError
from tests.support.brokers import single
from tests.support.clocks import skip_time


@pytest.fixture
def reader(monkeypatch: pytest.MonkeyPatch) -> InMemoryMetricReader:
    """The program has set up a meter provider."""
    made = InMemoryMetricReader()
    provider = MeterProvider([made])
    monkeypatch.setattr(metrics, "get_meter_provider", lambda: provider)
    return made


def points(reader: InMemoryMetricReader) -> dict[str, list[tuple[dict[str, Any], float]]]:
    """Attributes and count of each series, by the metric's name."""
    data = reader.get_metrics_data()
    assert data is not None
    return {
        metric.name: [
            (dict(point.attributes or {}), getattr(point, "count", None) or point.value)
            for point in metric.data.data_points
        ]
        for metric in data.resource_metrics[0].scope_metrics[0].metrics
    }


def test_there_are_no_metrics_without_a_meter_provider(monkeypatch: pytest.MonkeyPatch) -> None:
    assert client_metrics() is None
    monkeypatch.setattr(metrics, "get_meter_provider", metrics.NoOpMeterProvider)
    assert client_metrics() is None


async def test_publishes_and_handler_calls_are_measured(tmp_path: Path, reader: InMemoryMetricReader) -> None:
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.create_topic("keyed", idempotency_ttl_ms=60_000)

        @bus.subscriber("t", group="g", retry=Retry(initial=0.001))
        async def handle(record: holdfast.Record) -> None:
            if record.offset == 2:
                if record.attempt == 1:
                    raise ValueError
                bus.stop()

        await bus.publish("t", b"0")
        await bus.publish_many("t", [b"1", b"2"])
        await bus.publish("keyed", b"once", idempotency_key=b"1")
        with pytest.raises(UnknownTopicError):
            await bus.publish("nowhere", b"")
        await bus.run(signals=False)
        host, _, port = broker.client_address.rpartition(":")
    found = points(reader)
    shared = {"messaging.system": "holdfast"}
    there = {"server.address": host, "server.port": int(port)}

    def about(operation: str, topic: str, **more: Any) -> dict[str, Any]:
        names = {"messaging.operation.name": operation, "messaging.operation.type": operation}
        return shared | names | {"messaging.destination.name": topic} | more

    group = {"messaging.consumer.group.name": "g"}
    sent = about("send", "t") | there, about("send", "keyed") | there
    failed = about("send", "nowhere") | {"error.type": "UnknownTopicError"}
    assert found["messaging.client.sent.messages"] == [(sent[0], 3), (sent[1], 1)]
    assert found["messaging.client.operation.duration"] == [(sent[0], 2), (sent[1], 1), (failed, 1)]
    assert found["messaging.client.consumed.messages"] == [(about("receive", "t") | there | group, 4)]
    assert found["messaging.process.duration"] == [
        (about("process", "t") | group, 3),
        (about("process", "t") | group | {"error.type": "ValueError"}, 1),
    ]


async def test_an_outage_shows_as_errors(tmp_path: Path, reader: InMemoryMetricReader) -> None:
    async with (
        single(tmp_path) as (broker, _),
        holdfast.connect(broker.client_address, delivery_timeout=60) as bus,
    ):
        await bus.publish("t", b"0")
        await broker.stop()
        lost = bus.publish("t", b"1")
        skip_time(60)
        with pytest.raises(DeadlineExceededError):
            await asyncio.wait_for(lost, 20)
        errors = [
            about.get("error.type") for about, _ in points(reader)["messaging.client.operation.duration"]
        ]
    assert errors == [None, "DeadlineExceededError"]

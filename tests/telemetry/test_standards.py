"""Checks that Prometheus, collectors and OpenTelemetry's standard variables find what they expect."""

from __future__ import annotations

import os
import re

import pytest
from opentelemetry.sdk.resources import Resource

from holdfast.rpc.node import events as rpc
from holdfast.rpc.settings import Telemetry
from holdfast.rpc.telemetry import export, metrics
from holdfast.rpc.telemetry.destinations import destination_of, trace_ratio
from holdfast.rpc.telemetry.gauges import GAUGES
from holdfast.rpc.telemetry.prometheus import Instruments, full_name
from tests.support.otlp_receiver import receiving

from .kit import NOW

ON = Telemetry(enabled=True)
COLLECTOR = {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://collector:4317"}


@pytest.fixture(autouse=True)
def _no_variables(monkeypatch):
    for name in [name for name in os.environ if name.startswith("OTEL_")]:
        monkeypatch.delenv(name)


def test_resource_attributes_become_valid_and_distinct_labels():
    attributes = {"cost-center": "42", "cost.center": "7", "app.io/name": "bus", "1st": "x", "__name__": "y"}
    assert export.Telemetry(Resource(attributes)).text().splitlines()[2] == (
        'target_info{_name_="y",app_io_name="bus",cost_center="42;7",key_1st="x"} 1.0'
    )


def collectors_name(name, unit, *, gauge, counter):
    """Apply the rules of the collector's "Prometheus Normalization"."""
    words = re.findall(r"[A-Za-z0-9]+", name)
    suffix = {"s": "seconds", "By": "bytes", "1": "ratio" if gauge else ""}.get(
        unit, re.sub(r"{.*}", "", unit)
    )
    if suffix and suffix not in words:
        words.append(suffix)
    return "_".join([*(word for word in words if word != "total"), "total"] if counter else words)


def test_a_collector_arrives_at_the_names_of_the_prometheus_text():
    instruments = Instruments()
    metrics.handlers(instruments)
    found = [(each.name, each.unit, not each.counts, each.counts) for each in GAUGES]
    found += [(each.source, each.unit, False, each.kind == "counter") for each in instruments]
    assert [
        collectors_name(name, unit, gauge=gauge, counter=counts) for name, unit, gauge, counts in found
    ] == [full_name(name, unit, counts=counts) for name, unit, _, counts in found]


def test_the_variables_name_the_collector_and_the_service(monkeypatch):
    monkeypatch.setattr(export, "_POINTS_PER_REQUEST", 10)
    monkeypatch.setattr(export, "_FLUSH_S", 60.0)
    with receiving() as receiver:
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", receiver.endpoint)
        monkeypatch.setenv("OTEL_SERVICE_NAME", "payments-bus")
        monkeypatch.setenv("OTEL_TRACES_SAMPLER", "parentbased_always_on")
        made = export.start(ON, node_id="n1", cluster_id="c", version="1")
        made.observe(lambda: NOW)
        made.sink(rpc.PublishHandled("orders", 3, 10, 0.002, "", 17))
        made.close()
    assert {service for service, _ in receiver.spans} == {"payments-bus"}
    assert any("holdfast.leader" in request for request in receiver.metrics)
    assert max(sum(map(len, request.values())) for request in receiver.metrics) == 10


@pytest.mark.parametrize(
    ("more", "metrics_to", "traces_to"),
    [
        ({}, "http://collector:4317", "http://collector:4317"),
        ({"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": "https://t"}, "http://collector:4317", "https://t"),
        ({"OTEL_METRICS_EXPORTER": "none"}, None, "http://collector:4317"),
        ({"OTEL_SDK_DISABLED": "TRUE"}, None, None),
    ],
)
def test_each_signal_has_its_destination(more, metrics_to, traces_to):
    found = [destination_of(signal, ON, COLLECTOR | more) for signal in ("METRICS", "TRACES")]
    assert [each and each.endpoint for each in found] == [metrics_to, traces_to]


def test_settings_win_over_variables():
    settings = Telemetry(enabled=True, otlp_endpoint="own:4317", trace_ratio=0.5)
    env = COLLECTOR | {"OTEL_TRACES_SAMPLER": "traceidratio", "OTEL_TRACES_SAMPLER_ARG": "0.25"}
    assert destination_of("TRACES", settings, env) == ("own:4317", True)
    assert (trace_ratio(settings, env), trace_ratio(ON, env)) == (0.5, 0.25)


def test_variables_that_cannot_be_followed_are_logged(caplog):
    assert destination_of("TRACES", ON, COLLECTOR | {"OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf"}) is None
    assert "only speak grpc" in caplog.text
    assert trace_ratio(ON, {"OTEL_TRACES_SAMPLER": "traceidratio", "OTEL_TRACES_SAMPLER_ARG": "5%"}) == 0.01
    assert "OTEL_TRACES_SAMPLER is ignored" in caplog.text

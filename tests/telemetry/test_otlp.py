"""What a collector is sent: the series of the Prometheus text, and none of what is gone."""

from __future__ import annotations

import threading
from collections.abc import Collection
from dataclasses import replace
from typing import Any

import pytest
from opentelemetry.exporter.otlp.proto.common.metrics_encoder import encode_metrics
from opentelemetry.sdk.resources import Resource

from holdfast.cluster.delivery import events as delivery
from holdfast.rpc.node import events as rpc
from holdfast.rpc.telemetry import export
from holdfast.rpc.telemetry.gauges import GAUGES, GroupsMoment, TopicsMoment
from holdfast.rpc.telemetry.otlp import Sender

from .kit import NOW


def sent(made: export.Telemetry) -> dict[str, Any]:
    """The metrics of an export by name, as a collector gets them."""
    request = encode_metrics(made.collect())
    return {metric.name: metric for metric in request.resource_metrics[0].scope_metrics[0].metrics}


def test_a_collector_gets_what_the_text_has() -> None:
    made = export.Telemetry(Resource({}))
    made.observe(lambda: NOW)
    made.sink(rpc.PublishHandled("orders", 3, 10, 0.002, "", 17))
    found = sent(made)
    assert found.keys() >= {gauge.name for gauge in GAUGES if gauge.rows(NOW)}
    assert [point.as_int for point in found["holdfast.leader"].gauge.data_points] == [1]
    assert [point.as_int for point in found["holdfast.topic.bytes"].gauge.data_points] == [100]
    (dead,) = found["holdfast.dead_letters"].sum.data_points
    assert (dead.as_int, dead.attributes[0].value.string_value) == (0, "billing")
    assert found["holdfast.dead_letters"].sum.is_monotonic
    (published,) = found["holdfast.publish.records"].sum.data_points
    assert published.as_int == 3
    assert published.start_time_unix_nano < published.time_unix_nano
    (duration,) = found["holdfast.publish.duration"].histogram.data_points
    assert (duration.count, duration.sum, sum(duration.bucket_counts)) == (1, 0.002, 1)
    assert len(duration.bucket_counts) == len(duration.explicit_bounds) + 1


def test_series_of_deleted_topics_and_groups_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(export, "_SWEEP_S", 0.0)

    def missing(kind: str, names: Collection[str]) -> Collection[str]:
        return [name for name in names if name.startswith("short")]

    made = export.Telemetry(Resource({}))
    made.observe(lambda: replace(NOW, groups=GroupsMoment(), topics=TopicsMoment()), missing)
    made.sink(rpc.PublishHandled("short", 1, 10, 0.001, "", 17))
    made.sink(delivery.RecordsDied("short-lived", 1))
    assert sent(made).keys() >= {"holdfast.publish.records", "holdfast.dead_letters"}
    assert not sent(made).keys() & {"holdfast.publish.records", "holdfast.dead_letters"}


def test_metrics_are_sent_at_intervals_and_once_more_at_the_end() -> None:
    class Exporter:
        """Keeps what it is given; the first export fails."""

        def __init__(self) -> None:
            self.given: list[object] = []
            self.twice = threading.Event()
            self.over = False

        def export(self, data: object) -> None:
            self.given.append(data)
            if len(self.given) == 1:
                raise ValueError("no metric of mine")
            self.twice.set()

        def shutdown(self) -> None:
            self.over = True

    exporter = Exporter()
    sender = Sender(exporter, object, 0.001)  # type: ignore[arg-type, return-value]
    assert exporter.twice.wait(10)
    before = len(exporter.given)
    sender.close()
    assert len(exporter.given) > before
    assert exporter.over

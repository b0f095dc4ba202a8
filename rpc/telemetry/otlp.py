"""Sends the series of the Prometheus page to a collector, by OTLP.

The OpenTelemetry SDK would keep a second account of everything, and each series until the process ends.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable
from typing import Any

from opentelemetry.sdk.metrics.export import (
    AggregationTemporality,
    Gauge,
    Histogram,
    HistogramDataPoint,
    Metric,
    MetricExporter,
    MetricsData,
    NumberDataPoint,
    ResourceMetrics,
    ScopeMetrics,
    Sum,
)
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.util.instrumentation import InstrumentationScope

from holdfast.rpc.telemetry import gauges
from holdfast.rpc.telemetry.prometheus import Instrument, Instruments

logger = logging.getLogger(__name__)

_SCOPE = InstrumentationScope("holdfast")
_CUMULATIVE = AggregationTemporality.CUMULATIVE
#: A histogram's minimum and maximum are optional in OTLP, but the SDK's types require the arguments.
_NO_EXTREMES: dict[str, Any] = {"min": None, "max": None}
#: Seconds between two exports, unless OpenTelemetry's own variable names another time.
_INTERVAL_S = 60.0


def data(
    resource: Resource, instruments: Instruments, now: gauges.BrokerGauges | None, began_ns: int
) -> MetricsData:
    """Return all series as they are now.

    Args:
        now: what is read instead of counted; None: nothing yet.
        began_ns: when the process began, for what is counted elsewhere.
    """
    at = time.time_ns()
    metrics = [_counted(each, at) for each in instruments]
    if now is not None:
        metrics += [_read(each, now, began_ns, at) for each in gauges.GAUGES]
    found = [metric for metric in metrics if metric.data.data_points]
    return MetricsData([ResourceMetrics(resource, [ScopeMetrics(_SCOPE, found, "")], "")])


def _counted(instrument: Instrument, at: int) -> Metric:
    series = instrument.snapshot()
    held: Sum | Histogram
    if instrument.kind == "histogram":
        bounds = instrument.bounds
        held = Histogram(
            [
                HistogramDataPoint(
                    each.labels,
                    each.since_ns,
                    at,
                    count=sum(each.buckets),
                    sum=each.total,
                    bucket_counts=each.buckets,
                    explicit_bounds=bounds,
                    **_NO_EXTREMES,
                )
                for each in series
            ],
            _CUMULATIVE,
        )
    else:
        held = Sum(
            [_number(each.labels, each.since_ns, at, each.total) for each in series], _CUMULATIVE, True
        )
    return Metric(instrument.source, instrument.description, instrument.unit, held)


def _read(gauge: gauges.Gauge, now: gauges.BrokerGauges, began_ns: int, at: int) -> Metric:
    points = [
        _number(dict(zip(gauge.labels, values, strict=True)), began_ns, at, value)
        for values, value in gauge.rows(now)
    ]
    held = Sum(points, _CUMULATIVE, True) if gauge.counts else Gauge(points)
    return Metric(gauge.name, gauge.description, gauge.unit, held)


def _number(labels: dict[str, str | int], since_ns: int, at: int, value: float) -> NumberDataPoint:
    # Some gauges are booleans, and one boolean would make the exporter refuse the whole export.
    return NumberDataPoint(labels, since_ns, at, int(value) if isinstance(value, bool) else value)


class Sender:
    """Sends metrics to a collector from a thread of its own, until ``close``.

    Args:
        collect: gives what is to be sent.
        interval_s: None: a minute, or what OTEL_METRIC_EXPORT_INTERVAL says in milliseconds.
    """

    def __init__(
        self, exporter: MetricExporter, collect: Callable[[], MetricsData], interval_s: float | None = None
    ) -> None:
        self._exporter = exporter
        self._collect = collect
        self._interval_s = _interval() if interval_s is None else interval_s
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="holdfast-metrics", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Send a last time, and stop; ``exporter.shutdown`` cuts that short."""
        self._closing.set()
        self._thread.join()
        self._exporter.shutdown()

    def _run(self) -> None:
        while not self._closing.wait(self._interval_s):
            self._send()
        self._send()

    def _send(self) -> None:
        try:
            self._exporter.export(self._collect())
        except Exception:
            logger.exception("metrics could not be sent; check telemetry.otlp_endpoint and the collector")


def _interval() -> float:
    text = os.environ.get("OTEL_METRIC_EXPORT_INTERVAL", "")
    try:
        seconds = float(text) / 1000
    except ValueError:
        return _INTERVAL_S
    return seconds if 0.1 <= seconds <= 86_400 else _INTERVAL_S

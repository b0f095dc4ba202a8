"""Starts and stops OpenTelemetry for one broker.

Nothing is global: a process may host several brokers, each with providers and
Prometheus text of its own. With telemetry off there is no sink at all, so
lower layers pay one comparison with None.
"""

from __future__ import annotations

import logging
import os
import re
import threading
import time
from collections.abc import Callable, Mapping, Sequence

from opentelemetry.exporter.otlp.proto.grpc.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.metrics.export import MetricExporter, MetricsData
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter
from opentelemetry.sdk.trace.sampling import ALWAYS_ON, ParentBased

from holdfast.cluster.ports import EventSink
from holdfast.errors import PortInUseError
from holdfast.rpc.settings import Telemetry as TelemetrySettings
from holdfast.rpc.telemetry import gauges, metrics, otlp, spans
from holdfast.rpc.telemetry.destinations import destination_of, trace_ratio
from holdfast.rpc.telemetry.page import Page
from holdfast.rpc.telemetry.prometheus import Instruments, Missing, head, labelled

logger = logging.getLogger(__name__)

#: How long a stop waits for the collector to take the last metrics and spans.
_FLUSH_S = 2.0
#: A request holds at most this many points, because collectors drop requests above 4 MiB. Even with the
#: longest names, a point takes less than 1 KiB.
_POINTS_PER_REQUEST = 4_000

#: At this interval, the exporter removes the series of deleted topics and groups. A series that has changed
#: since the previous check is kept until the next.
_SWEEP_S = 60.0


class Telemetry:
    """Exports a broker's metrics and spans. ``sink`` takes the events of all layers, from any thread.

    Args:
        resource: the attributes that identify the broker.
        tracers: makes the spans. With None, no spans are made.
        exporters: send the spans and metrics. A stop that takes too long shuts them down.
        counts: keep series, for ``text`` and ``collect``.
        trace_ratio: see ``spans.handlers``.
    """

    def __init__(
        self,
        resource: Resource,
        tracers: TracerProvider | None = None,
        exporters: Sequence[MetricExporter | SpanExporter] = (),
        *,
        counts: bool = True,
        trace_ratio: float = 1.0,
    ) -> None:
        self._resource = resource
        self._tracers = tracers
        self._exporters = exporters
        self._read: Callable[[], gauges.BrokerGauges] | None = None
        self._missing: Missing | None = None
        self._swept_at = time.monotonic()
        self._known: set[object] = set()
        #: This lock is needed because a scrape and an export can run at the same time.
        self._lock = threading.Lock()
        self._began_ns = time.time_ns()
        made = []
        self._instruments = Instruments()
        if counts:
            made.append(metrics.handlers(self._instruments))
        if tracers is not None:
            made.append(spans.handlers(tracers.get_tracer("holdfast"), trace_ratio))
        by_type: dict[type, list[metrics.Handler]] = {}
        for handlers in made:
            for kind, handler in handlers.items():
                by_type.setdefault(kind, []).append(handler)
        self._handlers = by_type
        self._target = _target(resource.attributes)
        self._page: Page | None = None
        self._sender: otlp.Sender | None = None

    @property
    def sink(self) -> EventSink:
        """Return the function to which the layers send their events."""
        return self._on_event

    @property
    def prometheus_port(self) -> int | None:
        """Return the port of the Prometheus page, or None if no page is served."""
        return None if self._page is None else self._page.port

    def serve(self, where: str) -> None:
        """Serve the text at host:port.

        Raises:
            PortInUseError: the port is taken.
        """
        self._page = Page(where, self.text)

    def send(self, exporter: MetricExporter, interval_s: float | None = None) -> None:
        """Send all metrics every minute; see ``Sender``."""
        self._sender = otlp.Sender(exporter, self.collect, interval_s)

    def observe(self, read: Callable[[], gauges.BrokerGauges], missing: Missing | None = None) -> None:
        """Read these gauges at every collection.

        Args:
            missing: tells which topics or groups no longer exist, so that their series are dropped.
        """
        self._missing = missing
        self._read = read

    def text(self) -> str:
        """Return all metrics as Prometheus text."""
        now = self._look()
        return self._target + self._instruments.text() + ("" if now is None else gauges.text(now))

    def collect(self) -> MetricsData:
        """Return all metrics for a collector."""
        now = self._look()
        return otlp.data(self._resource, self._instruments, now, self._began_ns)

    def _look(self) -> gauges.BrokerGauges | None:
        """Read the gauges. Start the counters of new topics and groups, and drop those of deleted ones."""
        if self._read is None:
            return None
        now = self._read()
        with self._lock:
            self._begin(now)
            if self._missing is not None and time.monotonic() - self._swept_at >= _SWEEP_S:
                self._instruments.sweep(self._missing)
                self._swept_at = time.monotonic()
        return now

    def _begin(self, now: gauges.BrokerGauges) -> None:
        """Start the counters of new topics and groups at 0, so that a first event shows as an increase."""
        known: set[object] = {metrics.GroupKnown(each.group) for each in now.groups.members}
        known.update(metrics.TopicKnown(each.topic) for each in now.topics.sizes)
        known.update(metrics.DeadLetterTopicKnown(each.topic) for each in now.groups.dead)
        before, self._known = self._known, known
        for event in known - before:
            self._on_event(event)

    def close(self) -> None:
        """Flush and stop, within seconds; export errors are logged by the exporters."""
        if self._page is not None:
            self._page.close()
        # Stop in threads with a time limit, because each exporter retries for ten seconds. In OpenTelemetry
        # 1.32, even an exporter's shutdown waits for those retries.
        for step in (self._flush, self._give_up):
            thread = threading.Thread(target=step, name="holdfast-telemetry-stop", daemon=True)
            thread.start()
            thread.join(_FLUSH_S)
            if not thread.is_alive():
                return

    def _flush(self) -> None:
        if self._sender is not None:
            self._sender.close()
        if self._tracers is not None:
            self._tracers.shutdown()

    def _give_up(self) -> None:
        logger.warning(
            "the collector did not answer within %g s: the last metrics and spans are lost. "
            "Check telemetry.otlp_endpoint",
            _FLUSH_S,
        )
        for exporter in self._exporters:
            exporter.shutdown()

    def _on_event(self, event: object) -> None:
        for handler in self._handlers.get(type(event), ()):
            try:
                handler(event)
            except Exception:
                logger.exception(
                    "telemetry handler failed for %s; please report this traceback", type(event).__name__
                )


def start(
    settings: TelemetrySettings,
    *,
    node_id: str,
    cluster_id: str,
    version: str,
    span_exporter: SpanExporter | None = None,
) -> Telemetry | None:
    """Start telemetry as the settings say, or return None if it is off.

    Args:
        span_exporter: takes the spans instead of OTLP (tests).

    Raises:
        PortInUseError: the Prometheus port is taken.
    """
    if not settings.enabled:
        return None
    own = {
        "service.name": "holdfast",
        "service.namespace": cluster_id,
        "service.instance.id": node_id,
        "service.version": version,
    }
    # The detector reads OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES, which win over these names.
    resource = Resource.create(own).merge(OTELResourceDetector().detect())
    tracers = None
    metric_exporter: MetricExporter | None = None
    exporters: list[MetricExporter | SpanExporter] = []
    if collector := destination_of("METRICS", settings, os.environ):
        metric_exporter = OTLPMetricExporter(
            endpoint=collector.endpoint,
            insecure=collector.insecure,
            max_export_batch_size=_POINTS_PER_REQUEST,
        )
        exporters.append(metric_exporter)
    if span_exporter is None and (collector := destination_of("TRACES", settings, os.environ)):
        span_exporter = OTLPSpanExporter(endpoint=collector.endpoint, insecure=collector.insecure)
    if span_exporter is not None:
        exporters.append(span_exporter)
        tracers = TracerProvider(resource=resource, sampler=ParentBased(ALWAYS_ON), shutdown_on_exit=False)
        tracers.add_span_processor(BatchSpanProcessor(span_exporter))
    counts = bool(settings.prometheus or metric_exporter)
    made = Telemetry(
        resource, tracers, exporters, counts=counts, trace_ratio=trace_ratio(settings, os.environ)
    )
    if metric_exporter is not None:
        made.send(metric_exporter)
    if settings.prometheus:
        try:
            made.serve(settings.prometheus)
        except PortInUseError:
            made.close()
            raise
    return made


def _target(attributes: Mapping[str, object]) -> str:
    """Return the resource as the metric ``target_info``, by OpenTelemetry's rules for Prometheus."""
    values: dict[str, list[object]] = {}
    for key in sorted(attributes):
        # Clean and merge the names, because one invalid or duplicate label makes Prometheus reject the whole
        # scrape.
        name = re.sub(r"[^A-Za-z0-9]+", "_", key)
        values.setdefault(f"key_{name}" if not name or name[0].isdigit() else name, []).append(
            attributes[key]
        )
    labels = labelled(tuple(values), tuple(";".join(map(str, each)) for each in values.values()))
    return f"{head('target_info', 'gauge', 'Target metadata')}target_info{{{labels}}} 1.0\n"

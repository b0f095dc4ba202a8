"""A collector that keeps the spans and metrics it is sent by OTLP."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import grpc
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2, metrics_service_pb2_grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc
from opentelemetry.proto.common.v1.common_pb2 import KeyValue
from opentelemetry.proto.trace.v1.trace_pb2 import Span


class Receiver(trace_service_pb2_grpc.TraceServiceServicer, metrics_service_pb2_grpc.MetricsServiceServicer):
    """
    Attributes:
        endpoint: for exporters.
        spans: with the name of the service that sent them.
        metrics: of each export, the points of each metric by its name.
    """

    def __init__(self) -> None:
        self.endpoint = ""
        self.spans: list[tuple[str, Span]] = []
        self.metrics: list[dict[str, list[Any]]] = []

    def Export(self, request: Any, context: grpc.ServicerContext) -> Any:
        if isinstance(request, trace_service_pb2.ExportTraceServiceRequest):
            for sent in request.resource_spans:
                service = values(sent.resource.attributes)["service.name"]
                self.spans += [(service, span) for scope in sent.scope_spans for span in scope.spans]
            return trace_service_pb2.ExportTraceServiceResponse()
        found = {}
        for sent in request.resource_metrics:
            for metric in (metric for scope in sent.scope_metrics for metric in scope.metrics):
                found[metric.name] = list(getattr(metric, metric.WhichOneof("data")).data_points)
        self.metrics.append(found)
        return metrics_service_pb2.ExportMetricsServiceResponse()


def values(attributes: list[KeyValue]) -> dict[str, Any]:
    """Attributes as a dict."""
    return {each.key: getattr(each.value, each.value.WhichOneof("value")) for each in attributes}


@contextmanager
def receiving() -> Iterator[Receiver]:
    """A running receiver on a free port."""
    receiver = Receiver()
    server = grpc.server(ThreadPoolExecutor(2))
    trace_service_pb2_grpc.add_TraceServiceServicer_to_server(receiver, server)
    metrics_service_pb2_grpc.add_MetricsServiceServicer_to_server(receiver, server)
    receiver.endpoint = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    try:
        yield receiver
    finally:
        server.stop(None).wait()

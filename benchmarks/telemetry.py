"""Measures what publishing and consuming cost with telemetry on, as a share of without.

Two clusters of three brokers with a client process each, one with telemetry. They work in turn, round by
round, so that both meet the same machine. With telemetry, brokers and client export spans and metrics to a
collector, and one trace in a hundred is kept. The ratio in processor time, of client and brokers together,
says more than that in time where other programs run.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import logging
import math
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import NamedTuple

import grpc
import uvloop
from opentelemetry import metrics, trace
from opentelemetry.exporter.otlp.proto.grpc.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.sampling import ParentBasedTraceIdRatio

import holdfast
from benchmarks.harness import local_cluster, pids_of
from benchmarks.options import BROKERS, Option, parse_options
from benchmarks.usage import processor_seconds

VALUE = b"x" * 100
RATIO = float(os.environ.get("BENCH_RATIO", "0.01"))
#: Publishes whose acknowledgements are awaited together, and those within one span of the application.
WINDOW, IN_SPAN = 10_000, 10
#: Of a web application that are under way at once.
REQUESTS = 200


class Cost(NamedTuple):
    """Of one record, in microseconds."""

    time: float
    processor: float


# -- the client process ------------------------------------------------------------


def _windows(count: int) -> list[int]:
    return [min(WINDOW, count - first) for first in range(0, count, WINDOW)]


async def publish(bus: holdfast.Client, count: int) -> None:
    """Publish outside any span."""
    for size in _windows(count):
        await asyncio.gather(*[bus.publish("t", VALUE) for _ in range(size)])


async def publish_in_spans(bus: holdfast.Client, count: int) -> None:
    """Publish a flood within a span for each few records: the worst case."""
    for size in _windows(count):
        futures = []
        for _ in range(0, size, IN_SPAN):
            with TRACER.start_as_current_span("request"):
                futures += [bus.publish("t", VALUE) for _ in range(IN_SPAN)]
        await asyncio.gather(*futures)


async def serve_requests(bus: holdfast.Client, count: int, at_once: int = REQUESTS) -> None:
    """Publish as a web application does: each request has a span, and waits for the acknowledgement."""

    async def requests() -> None:
        for _ in range(count // at_once):
            with TRACER.start_as_current_span("request"):
                await bus.publish("t", VALUE)

    await asyncio.gather(*[requests() for _ in range(at_once)])


async def bare_spans(bus: holdfast.Client, count: int) -> None:
    """Publish nothing: make and export the one span that a publish in a kept trace needs at least."""
    parent = trace.SpanContext(1, 1, is_remote=True, trace_flags=trace.TraceFlags(trace.TraceFlags.SAMPLED))
    context = trace.set_span_in_context(trace.NonRecordingSpan(parent))
    attributes = {f"messaging.attribute.{number}": "value" for number in range(8)}
    for _ in range(round(count * RATIO)):
        TRACER.start_span("send", context, attributes=attributes).end()
    provider = trace.get_tracer_provider()
    assert isinstance(provider, TracerProvider)
    provider.force_flush()


async def publish_many(bus: holdfast.Client, count: int) -> None:
    """Publish in columns."""
    for size in _windows(count):
        await bus.publish_many("t", [VALUE] * size)


async def handle(bus: holdfast.Client, count: int) -> None:
    """Handle records by calls of a coroutine, 64 at once."""
    left = count

    async def handler(value: bytes) -> None:
        nonlocal left
        left -= 1
        if not left:
            bus.stop()

    bus.include(
        holdfast.subscriber("t", group=f"g-{time.time_ns()}", concurrency=64, ordering="none")(handler)
    )
    await bus.run(signals=False)


FLOOR = "bare spans"
WORK: dict[str, tuple[Callable[[holdfast.Client, int], Awaitable[None]], float]] = {
    "publish": (publish, 4),
    "publish in single requests": (partial(serve_requests, at_once=1), 0.02),
    "publish in requests": (serve_requests, 1),
    "publish in spans": (publish_in_spans, 4),
    "publish_many": (publish_many, 20),
    "handle": (handle, 1),
    "handle what was published in spans": (handle, 1),
    FLOOR: (bare_spans, 2),
}
TRACER = trace.get_tracer("bench")


def _processor_seconds(brokers: list[int]) -> float:
    """Add up the processor time of this process and of the brokers."""
    return time.process_time() + sum(map(processor_seconds, brokers))


def work(endpoints: list[str], collector: str) -> None:
    """Do what each line of the standard input names; answer with seconds of time and of the processor."""
    global TRACER  # noqa: PLW0603  (the application's own)
    provider = TracerProvider(sampler=ParentBasedTraceIdRatio(RATIO))
    TRACER = provider.get_tracer("bench")
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(collector, insecure=True)))
    if os.environ["BENCH_TELEMETRY"] == "on":
        trace.set_tracer_provider(provider)
    if os.environ["BENCH_TELEMETRY"] == "on" and os.environ["BENCH_METRICS"]:
        reader = PeriodicExportingMetricReader(OTLPMetricExporter(collector, insecure=True))
        metrics.set_meter_provider(MeterProvider([reader]))

    async def measure(name: str, count: int, pids: list[int]) -> tuple[float, float]:
        traced = os.environ["BENCH_TELEMETRY"] == "on"
        unsampled = not os.environ["BENCH_SAMPLED_ONLY"]
        async with holdfast.connect(endpoints, trace_context=traced, propagate_unsampled=unsampled) as bus:
            await bus.create_topic("t", partitions=3, if_not_exists=True)
            if name.startswith("handle"):
                await bus.delete_topic("t")
                await bus.create_topic("t", partitions=3)
                await (publish if name == "handle" else publish_in_spans)(bus, count)
            # The connection is made, and no garbage of the round before is left to this one.
            await bus.publish("t", VALUE)
            gc.collect()
            began, processor = time.perf_counter(), _processor_seconds(pids)
            await WORK[name][0](bus, count)
            return time.perf_counter() - began, _processor_seconds(pids) - processor

    logging.disable(logging.WARNING)  # of what runs at the stop
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        for line in sys.stdin:
            print(json.dumps(runner.run(measure(*json.loads(line)))), flush=True)


# -- the measuring process -----------------------------------------------------------


class Side:
    """A cluster and its client, with telemetry or without."""

    def __init__(self, stack: ExitStack, brokers: int, collector: str, *, telemetry: bool) -> None:
        settings = {"HOLDFAST_TELEMETRY_ENABLED": "true", "HOLDFAST_TELEMETRY_OTLP_ENDPOINT": collector}
        self._cluster = stack.enter_context(local_cluster(brokers, settings=settings if telemetry else None))
        self._client = subprocess.Popen(
            [sys.executable, "-m", "benchmarks.telemetry", "--client", collector, *self._cluster.endpoints],
            env=os.environ | {"BENCH_TELEMETRY": "on" if telemetry else "off"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        stack.callback(self._client.wait)
        stack.callback(self._client.kill)

    def measure(self, name: str, count: int) -> Cost:
        """Do a piece of work."""
        assert self._client.stdin is not None
        assert self._client.stdout is not None
        pids = pids_of(self._cluster)
        print(json.dumps([name, count, pids]), file=self._client.stdin, flush=True)
        seconds, processor = json.loads(self._client.stdout.readline())
        return Cost(seconds / count * 1e6, processor / count * 1e6)


@contextmanager
def collecting() -> Iterator[str]:
    """A collector that takes everything and keeps nothing; its endpoint."""

    class Anything(grpc.GenericRpcHandler):  # type: ignore[type-arg]
        def service(self, call: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[bytes, bytes]:
            return grpc.unary_unary_rpc_method_handler(lambda request, context: b"")

    server = grpc.server(ThreadPoolExecutor(1), (Anything(),))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        yield f"http://127.0.0.1:{port}"
    finally:
        server.stop(None).wait()


OPTIONS = (
    BROKERS,
    Option("--rounds", 7, quick=1),
    Option("--records", 50_000, quick=200, help="of a round; publishes take a multiple"),
    Option("--only", "", choices=("", *WORK)),
    Option("--metrics", action="store_true", help="the client has a meter provider, too"),
    Option("--sampled-only", action="store_true", help="connect with propagate_unsampled=False"),
    Option("--client", nargs="+", help=argparse.SUPPRESS),
)


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    if options.client:
        work(options.client[1:], options.client[0])
        return
    os.environ["BENCH_SAMPLED_ONLY"] = "yes" if options.sampled_only else ""
    os.environ["BENCH_METRICS"] = "yes" if options.metrics else ""
    with ExitStack() as stack:
        collector = stack.enter_context(collecting())
        without = Side(stack, options.brokers, collector, telemetry=False)
        within = Side(stack, options.brokers, collector, telemetry=True)
        for name, (_, times) in WORK.items():
            if options.only not in ("", name):
                continue
            count = math.ceil(options.records * times)
            if name == FLOOR:
                costs = [within.measure(name, count).time for _ in range(options.rounds)]
                print(f"{name}: OpenTelemetry's SDK alone takes {statistics.median(costs):.2f} µs a record")
                continue
            found: list[tuple[Cost, Cost]] = []
            for round_ in range(options.rounds + 1):
                if round_ % 2:
                    off, on = without.measure(name, count), within.measure(name, count)
                else:
                    on, off = within.measure(name, count), without.measure(name, count)
                if round_:  # the first one warms up
                    found.append((off, on))
            print(_line(name, found), flush=True)


def _line(name: str, found: list[tuple[Cost, Cost]]) -> str:
    speed = statistics.median([off.time / on.time for off, on in found])
    processor = statistics.median([off.processor / on.processor for off, on in found])
    off, on = (statistics.median([pair[at].processor for pair in found]) for at in (0, 1))
    return (
        f"{name}: speed {speed:.3f}, by processor time {processor:.3f} of that without telemetry "
        f"({off:.2f} to {on:.2f} µs a record)"
    )


if __name__ == "__main__":
    main()

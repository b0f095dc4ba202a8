"""Makes a span for each call of a handler, in the trace of the publish that it handles."""

from __future__ import annotations

import re
import time
from contextlib import AbstractContextManager, nullcontext
from types import TracebackType

from opentelemetry import trace
from opentelemetry.context import attach, detach
from opentelemetry.trace import Link, SpanKind, StatusCode, get_current_span, set_span_in_context

from holdfast.client.handlers.scheduling.job import Call
from holdfast.client.model.types import Record
from holdfast.client.telemetry.metrics import ClientMetrics, client_metrics
from holdfast.headers import REDRIVE_COUNT, TRACEPARENT, TRACESTATE

_NOTHING: AbstractContextManager[None] = nullcontext()

#: Calls without a trace context start at most this many traces in a tenth of a second. Starting a trace costs
#: as much as a short handler, even if the trace is not sampled.
_ROOTS = 25
#: After more than ``_FLOOD`` such calls in a tenth of a second, ``_ROOTS_IN_FLOOD`` replaces ``_ROOTS``, to
#: save processor time.
_FLOOD, _ROOTS_IN_FLOOD = 200, 5
_TENTH = 0.1
#: A ``traceparent`` whose flags say that the trace is not sampled.
_UNSAMPLED = re.compile(rb"00-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f][02468ace])").fullmatch


class Spans:
    """Traces and measures calls. Costs nothing if neither is set up by the time the runner starts.

    A single record's span is a child of the span that published it, also for retries and redrives. A batch's
    span has links to the spans that published its records. A record whose trace is not sampled gets no span,
    and the records that its handler publishes are not sampled either.

    Args:
        links: a single record's span also begins a new trace, with a link to the publish.
    """

    def __init__(self, group: str, *, links: bool = False) -> None:
        self._group = group
        self._links = links
        provider = trace.get_tracer_provider()
        wanted = not isinstance(provider, trace.ProxyTracerProvider | trace.NoOpTracerProvider)
        self._tracer = provider.get_tracer("holdfast") if wanted else None
        self._metrics = client_metrics()
        self.is_off = self._tracer is None and self._metrics is None
        self._roots = _ROOTS
        self._calls = 0
        self._refill_at = 0.0
        #: The last unsampled span with its two headers. One tuple holds them, so a thread sets all at once.
        self._last: tuple[bytes | None, bytes | None, trace.Span] = None, None, trace.INVALID_SPAN

    def around(self, call: Call) -> AbstractContextManager[None]:
        """Return a context manager that makes a call's span current and measures the call."""
        span = _NOTHING if self._tracer is None else self._span(self._tracer, call)
        return (
            span if self._metrics is None else _Measured(self._metrics, self._group, call.record.topic, span)
        )

    def _span(self, tracer: trace.Tracer, call: Call) -> AbstractContextManager[None]:
        if len(call.batch) == 1 and not self._links:
            published = call.record.header(TRACEPARENT) if call.record.headers else None
            if published is None:
                if not self._may_begin():
                    return _NOTHING
            elif span := self._unsampled(published, call.record):
                return _Within(span)
        return self._begin(tracer, call)

    def _unsampled(self, traceparent: bytes, record: Record) -> trace.Span | None:
        """Return a span that passes on the context of an unsampled trace; None for any other trace."""
        # This path is cached, because at a sampling rate of 1% nearly every record takes it.
        state = record.header(TRACESTATE)
        last = self._last
        if traceparent == last[0] and state == last[1]:
            return last[2]
        match = _UNSAMPLED(traceparent)
        if match is None:
            return None
        context = trace.SpanContext(
            int(match[1], 16),
            int(match[2], 16),
            is_remote=True,
            trace_flags=trace.TraceFlags(int(match[3], 16)),
            trace_state=trace.TraceState.from_header([state.decode("ascii", "replace")]) if state else None,
        )
        span = trace.NonRecordingSpan(context)
        self._last = traceparent, state, span
        return span

    def _may_begin(self) -> bool:
        now = time.monotonic()
        if now >= self._refill_at:
            self._roots = _ROOTS_IN_FLOOD if self._calls > _FLOOD else _ROOTS
            self._calls, self._refill_at = 0, now + _TENTH
        self._calls += 1
        return self._calls <= self._roots

    def _begin(self, tracer: trace.Tracer, call: Call) -> AbstractContextManager[None]:
        record = call.record
        published = [context for each in call.batch if (context := each.record.trace_context()) is not None]
        parent = published[0] if published and len(call.batch) == 1 and not self._links else None
        # Link the spans that are not the parent: either the publishers' spans, or else the current span.
        linked = [get_current_span(each) for each in published] if parent is None else [get_current_span()]
        contexts = [span.get_span_context() for span in linked]
        attributes: dict[str, str | int] = {
            "messaging.system": "holdfast",
            "messaging.operation.name": "process",
            "messaging.operation.type": "process",
            "messaging.destination.name": record.topic,
            "messaging.destination.partition.id": str(record.partition),
            "messaging.consumer.group.name": self._group,
            "messaging.holdfast.offset": record.offset,
            "messaging.holdfast.attempt": record.attempt,
        }
        if len(call.batch) > 1:
            attributes["messaging.batch.message_count"] = len(call.batch)
        redrives = _redrives(record)
        if redrives:
            attributes["messaging.holdfast.redrives"] = redrives
        span = tracer.start_span(
            f"process {record.topic}",
            context=parent,
            kind=SpanKind.CONSUMER,
            links=[Link(context) for context in contexts if context.is_valid],
            attributes=attributes,
        )
        return _Recorded(span) if span.is_recording() else _Within(span)


class _Within(AbstractContextManager[None]):
    """Makes a span current."""

    __slots__ = ("_span", "_token")

    def __init__(self, span: trace.Span) -> None:
        self._span = span

    def __enter__(self) -> None:
        self._token = attach(set_span_in_context(self._span))

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        detach(self._token)


class _Recorded(_Within):
    """Makes a span current during a call, and then ends the span with the call's error, if any."""

    __slots__ = ()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        super().__exit__(kind, error, at)
        if error is not None:
            # The error's message is left out, because it may quote the record.
            self._span.set_status(StatusCode.ERROR, type(error).__name__)
            self._span.set_attribute("error.type", type(error).__qualname__)
        self._span.end()


class _Measured(AbstractContextManager[None]):
    """Measures a call, around its span."""

    __slots__ = ("_began", "_group", "_metrics", "_span", "_topic")

    def __init__(
        self, metrics: ClientMetrics, group: str, topic: str, span: AbstractContextManager[None]
    ) -> None:
        self._metrics = metrics
        self._group = group
        self._topic = topic
        self._span = span

    def __enter__(self) -> None:
        self._began = time.perf_counter()
        self._span.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        try:
            self._span.__exit__(kind, error, at)
        finally:
            self._metrics.processed(self._topic, self._group, time.perf_counter() - self._began, error)


def _redrives(record: Record) -> int:
    """Return how often a record has been redriven."""
    text = record.header(REDRIVE_COUNT) if record.headers else None
    return int(text) if text is not None and text.isdigit() and len(text) < 10 else 0

"""W3C trace context, there and back."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import NonRecordingSpan, SpanContext, TraceFlags, TraceState

from holdfast.client.handlers.calling import spans
from holdfast.client.model.inputs import to_headers
from holdfast.client.model.trace_headers import extract, make_inject, no_context
from holdfast.client.telemetry.publish_spans import PublishSpans

CONTEXT = SpanContext(
    trace_id=0x0AF7651916CD43DD8448EB211C80319C,
    span_id=0xB7AD6B7169203331,
    is_remote=False,
    trace_flags=TraceFlags(1),
    trace_state=TraceState([("vendor", "x")]),
)
PARENT = ("traceparent", b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")


def test_there_and_back() -> None:
    inject = make_inject(True)
    assert inject() is None
    with trace.use_span(NonRecordingSpan(CONTEXT)):
        headers = inject()
        assert headers == (PARENT, ("tracestate", b"vendor=x"))
        assert make_inject(False)() is None
    assert headers is not None
    found = trace.get_current_span(extract(headers)).get_span_context()
    assert (found.trace_id, found.span_id, found.is_remote) == (CONTEXT.trace_id, CONTEXT.span_id, True)
    assert found.trace_state["vendor"] == "x"
    assert make_inject(False) is no_context


def test_an_invalid_span_injects_no_context() -> None:
    with trace.use_span(NonRecordingSpan(SpanContext(0, 0, is_remote=False))):
        assert make_inject(True)() is None


def test_headers_without_a_valid_traceparent_give_no_context() -> None:
    assert extract(()) is None
    assert extract((("traceparent", b"nonsense"),)) is None
    assert extract((("tracestate", b"vendor=x"),)) is None


def test_the_callers_own_header_stays() -> None:
    own = {"traceparent": "mine", "a": b"b"}
    assert to_headers(own, (PARENT, ("tracestate", b"x"))) == (
        ("traceparent", b"mine"),
        ("a", b"b"),
        ("tracestate", b"x"),
    )
    assert to_headers(None, (PARENT,)) == (PARENT,)
    assert to_headers([], None) is None


def test_a_flood_of_handler_calls_begins_fewer_traces(monkeypatch: pytest.MonkeyPatch) -> None:
    made = spans.Spans("g")
    begun = []
    for second, calls in enumerate((100, 1_000, 100, 100)):
        monkeypatch.setattr(spans.time, "monotonic", lambda at=second: at)
        begun.append(sum(made._may_begin() for _ in range(calls)))
    assert begun == [25, 25, 5, 25]


def test_a_flood_of_publishes_begins_fewer_traces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: TracerProvider(shutdown_on_exit=False))
    made = PublishSpans(enabled=True)
    begun = []
    for publishes in (500, 5_000, 500, 500):
        begun.append(sum(made.begin("t") is not None for _ in range(publishes)))
        made.refill()
    assert begun == [100, 100, 10, 100]


def test_a_handler_passes_on_the_state_and_flags_of_an_unsampled_trace(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: TracerProvider(shutdown_on_exit=False))
    made = spans.Spans("g")
    random_flag = ("traceparent", PARENT[1][:-2] + b"02")
    # The same traceparent each time: the span of the last record must not be reused.
    for state in ((("tracestate", b"vendor=a"),), (("tracestate", b"vendor=b"),), ()):
        headers = (random_flag, *state)
        record = SimpleNamespace(topic="t", headers=headers, header=dict(headers).get)
        with made.around(SimpleNamespace(batch=[None], record=record)):
            assert make_inject(True)() == headers


async def test_transactions_look_for_a_tracer_once_a_second(client, test, monkeypatch) -> None:
    provider, looks, now_us = trace.NoOpTracerProvider(), [], 5_000_000
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: looks.append(now_us) or provider)
    monkeypatch.setattr(client, "_effects", replace(client._effects, wall_us=lambda: now_us))
    assert not any(client.transaction()._spans.traces for _ in range(10))
    assert len(looks) == 1
    provider, now_us = TracerProvider(shutdown_on_exit=False), 6_000_000
    first, second = (client.transaction()._spans for _ in range(2))
    assert first.traces
    assert first is not second, "traced transactions must not share their spans"

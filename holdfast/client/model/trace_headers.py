"""Writes and reads W3C trace context in record headers.

https://www.w3.org/TR/trace-context/: ``traceparent`` and, when there is one,
``tracestate``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import TYPE_CHECKING

from holdfast.headers import TRACEPARENT, TRACESTATE, Headers

if TYPE_CHECKING:
    from opentelemetry.context import Context
    from opentelemetry.trace import SpanContext

#: Returns the headers of the active span, or None if there is none.
Inject = Callable[[], Headers | None]


def no_context() -> Headers | None:
    """Return no headers, because trace context is switched off."""
    return None


def make_inject(enabled: bool, *, unsampled: bool = True) -> Inject:
    """Make the function that gives each record its trace headers. Without a span it takes about 0.2 us.

    Args:
        unsampled: see ``ClientOptions.propagate_unsampled``.
    """
    if not enabled:
        return no_context
    from opentelemetry.trace import INVALID_SPAN, get_current_span  # noqa: PLC0415  (a lazy import)

    def inject() -> Headers | None:
        span = get_current_span()
        if span is INVALID_SPAN:
            return None
        context = span.get_span_context()
        if not context.is_valid or not (unsampled or context.trace_flags.sampled):
            return None
        return headers_of(context)

    return inject


def headers_of(context: SpanContext) -> Headers:
    """Write a span's context as headers."""
    # Formatting bytes directly is three times faster than formatting text and encoding it.
    parent = b"00-%032x-%016x-%02x" % (context.trace_id, context.span_id, context.trace_flags)
    if not context.trace_state:
        return ((TRACEPARENT, parent),)
    return (TRACEPARENT, parent), (TRACESTATE, context.trace_state.to_header().encode())


def extract(headers: Headers) -> Context | None:
    """Return the OpenTelemetry context carried by headers; None when they carry none."""
    carrier = {
        name: value.decode("ascii", "replace") for name, value in headers if name in (TRACEPARENT, TRACESTATE)
    }
    if TRACEPARENT not in carrier:
        return None
    from opentelemetry.trace import get_current_span  # noqa: PLC0415  (a lazy import)
    from opentelemetry.trace.propagation.tracecontext import (  # noqa: PLC0415
        TraceContextTextMapPropagator,
    )

    context = TraceContextTextMapPropagator().extract(carrier)
    return context if get_current_span(context).get_span_context().is_valid else None


def within(headers: Headers) -> AbstractContextManager[None]:
    """Make the context that headers carry the current one during a block. Without one, nothing changes."""
    context = extract(headers) if headers else None
    return nullcontext() if context is None else _attached(context)


@contextmanager
def _attached(context: Context) -> Iterator[None]:
    from opentelemetry.context import attach, detach  # noqa: PLC0415  (a lazy import)

    token = attach(context)
    try:
        yield
    finally:
        detach(token)

"""Keeps the statements with which Holdfast polls a database out of the program's traces."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from opentelemetry import context, trace

#: OpenTelemetry's instrumentations obey the value, whatever the sampler. Any other span becomes a child
#: of the unsampled one.
_QUIET = context.set_value(
    "suppress_instrumentation",
    True,
    trace.set_span_in_context(trace.NonRecordingSpan(trace.SpanContext(1, 1, is_remote=False))),
)


@contextmanager
def untraced() -> Iterator[None]:
    """Run a block whose statements start no trace, and leave no breadcrumb in Sentry."""
    token = context.attach(_QUIET)
    try:
        with _outside_sentry():
            yield
    finally:
        context.detach(token)


@contextmanager
def _outside_sentry() -> Iterator[None]:
    # Only a Sentry that streams its spans has this module, and starts a trace for a span without a parent.
    if (traces := sys.modules.get("sentry_sdk.traces")) is None:
        yield
        return
    sentry = sys.modules["sentry_sdk"]
    with sentry.isolation_scope():
        # A sampler can overrule an unsampled trace, but not this parent. Sentry does not document its class,
        # so a later release may differ, and that must not stop a relay.
        with suppress(AttributeError, TypeError):
            if hasattr(traces, "NoOpSpan"):
                sentry.get_current_scope().span = traces.NoOpSpan()
            else:  # This is Sentry 2.
                sentry.get_current_scope().streamed_span = traces.NoOpStreamedSpan()
        yield

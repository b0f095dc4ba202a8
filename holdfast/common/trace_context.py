"""Reads the W3C trace context from a record's headers, without OpenTelemetry."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from holdfast.headers import TRACEPARENT, TRACESTATE

_ODD = b"13579bdf"
#: The length of a traceparent, ``00-<32 digits>-<16 digits>-<2 digits>``.
_LENGTH = 55


class TraceContext(NamedTuple):
    """Holds the context of a span, as the two headers of https://www.w3.org/TR/trace-context/ state it."""

    traceparent: str
    tracestate: str = ""

    @property
    def trace_id(self) -> str:
        """Return the id of the span's trace, as 32 hexadecimal digits."""
        return self.traceparent[3:35]


def is_sampled(traceparent: bytes) -> bool:
    """Tell whether a header names a trace that is sampled."""
    return len(traceparent) == _LENGTH and traceparent[-1] in _ODD


def sampled_context(headers: Iterable[tuple[str, bytes]]) -> TraceContext | None:
    """Return the context that a record's headers carry; None: there is none, or it is not sampled."""
    parent = state = b""
    for name, value in headers:
        if name == TRACEPARENT:
            parent = value
        elif name == TRACESTATE:
            state = value
    if not is_sampled(parent):
        return None
    return TraceContext(parent.decode("ascii", "replace"), state.decode("ascii", "replace"))


def trace_id_of(headers: Iterable[tuple[str, bytes]]) -> str:
    """Return the id of a record's trace, sampled or not; empty: it has none."""
    parent = dict(headers).get(TRACEPARENT, b"")
    return parent[3:35].decode() if len(parent) >= _LENGTH and parent[3:35].isalnum() else ""

"""Defines the events of routes, for telemetry and the broker's log."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from holdfast.common.trace_context import TraceContext


class TracedCopy(NamedTuple):
    """Names a record of a sampled trace that a route has copied, or that gave an error."""

    context: TraceContext
    origin: tuple[str, int, int]
    error: str


@dataclass(frozen=True, slots=True)
class RouteStepped:
    """Says that a step of a route is stored."""

    route: str
    target: str
    traced: tuple[TracedCopy, ...]

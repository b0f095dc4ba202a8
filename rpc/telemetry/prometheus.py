"""Keeps counters and histograms with their Prometheus text, for thousands of groups and topics.

The OpenTelemetry SDK keeps every series until the process ends, and takes ten
times as long to write them. ``Instruments`` has the calls of its ``Meter``
that ``metrics.handlers`` uses, and forgets series when it is told to.
"""

from __future__ import annotations

import threading
import time
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import accumulate
from typing import Any, NamedTuple

#: A counter or histogram has at most this many series. Further label sets share one overflow series.
MAX_SERIES = 2_000
#: The label of the overflow series, as the OpenTelemetry SDK names it.
_OVERFLOW = ("otel_metric_overflow",), ("true",)

_SUFFIXES = {"s": "_seconds", "By": "_bytes"}

#: This function returns those of the given topic or group names that no longer exist.
Missing = Callable[[str, Collection[str]], Collection[str]]


def full_name(name: str, unit: str, *, counts: bool = False) -> str:
    """Return an instrument's name in Prometheus: with its unit, and ``_total`` for a counter."""
    base, suffix = name.replace(".", "_"), _SUFFIXES.get(unit, "")
    return base + ("" if base.endswith(suffix) else suffix) + ("_total" if counts else "")


@lru_cache(maxsize=16_384)
def labelled(names: tuple[str, ...], values: tuple[Any, ...]) -> str:
    """Return labels as they stand between the braces."""
    return ",".join(f'{name}="{_escaped(value)}"' for name, value in sorted(zip(names, values, strict=True)))


def head(name: str, kind: str, description: str) -> str:
    """Return the lines that stand before the series of a metric."""
    return f"# HELP {name} {description}\n# TYPE {name} {kind}\n"


def _escaped(value: object) -> str:
    text = str(value).lower() if isinstance(value, bool) else str(value)
    return text.replace("\\", r"\\").replace("\n", r"\n").replace('"', r"\"")


class Point(NamedTuple):
    """Holds the total of one label set since a time. For a histogram, it also holds the buckets."""

    labels: dict[str, Any]
    since_ns: int
    total: float
    buckets: list[int]


class _Series:
    """Holds the counts of one label set, and caches their text until they change."""

    __slots__ = ("buckets", "form", "moves", "shown", "since_ns", "swept", "text", "total", "values")

    def __init__(self, values: Mapping[str, Any], form: str, buckets: int) -> None:
        self.values = values
        #: The template of the series' text, with placeholders for the numbers.
        self.form = form
        self.since_ns = time.time_ns()
        self.total: float = 0
        self.buckets = [0] * buckets
        self.text = ""
        #: These count the updates up to now, up to the last rendering of ``text``, and up to the last sweep.
        self.moves = 0
        self.shown = self.swept = -1


class Instrument:
    """Keeps one series for each set of label values. Every call names the same labels in the same order.

    Attributes:
        source: the name and ``unit`` that it was made with; ``name`` is Prometheus'.
        bounds: upper bounds of a histogram's buckets.
    """

    kind = "counter"

    def __init__(self, source: str, unit: str, description: str, bounds: Sequence[float] = ()) -> None:
        self.source = source
        self.unit = unit
        self.name = full_name(source, unit, counts=self.kind == "counter")
        self.description = description
        self.bounds = tuple(bounds)
        self._head = head(self.name, self.kind, description)
        self._lock = threading.Lock()
        self._series: dict[tuple[Any, ...] | None, _Series] = {}

    def text(self) -> str:
        """Return its lines; nothing before the first event."""
        with self._lock:
            found = list(self._series.values())
        return self._head + "".join(map(self._text_of, found)) if found else ""

    def snapshot(self) -> list[Point]:
        """Return all series as they are now."""
        with self._lock:
            return [
                Point(dict(series.values), series.since_ns, series.total, list(series.buckets))
                for series in self._series.values()
            ]

    def names(self, label: str) -> set[str]:
        """Return the values that a label has."""
        with self._lock:
            return {series.values[label] for series in self._series.values() if label in series.values}

    def sweep(self, gone: Mapping[str, Collection[str]]) -> None:
        """Forget the series of what is gone, but for those that counted something since the last sweep.

        A group that never settled anything is nowhere but here, and a topic may be known here first.
        """
        wanted = [(label, set(names)) for label, names in gone.items() if names]
        with self._lock:
            for key, series in list(self._series.items()):
                if series.moves != series.swept:
                    series.swept = series.moves
                elif any(series.values.get(label) in names for label, names in wanted):
                    del self._series[key]

    def _of(self, attributes: Mapping[str, Any] | None) -> _Series:
        """Return the series of a label set; the lock is held."""
        key = tuple(attributes.values()) if attributes else ()
        found = self._series.get(key)
        if found is not None:
            return found
        values = attributes or {}
        labels = labelled(tuple(values), key)
        if len(self._series) >= MAX_SERIES:
            found = self._series.get(None)
            if found is not None:
                return found
            key, values, labels = None, dict(zip(*_OVERFLOW, strict=True)), labelled(*_OVERFLOW)  # type: ignore[assignment]
        form = self._form(labels).replace("%", "%%").replace("\0", "%s")
        found = self._series[key] = _Series(values, form, len(self.bounds) + 1)
        return found

    def _text_of(self, series: _Series) -> str:
        moves = series.moves
        if series.shown != moves:
            series.text = series.form % self._numbers(series)
            series.shown = moves
        return series.text

    def _form(self, labels: str) -> str:
        """Return the lines of a label set, with a NUL for each number."""
        return f"{self.name}{{{labels}}} \0\n" if labels else f"{self.name} \0\n"

    def _numbers(self, series: _Series) -> tuple[float, ...]:
        return (float(series.total),)


class Counter(Instrument):
    """Keeps a sum that only grows."""

    def add(self, amount: float, attributes: Mapping[str, Any] | None = None) -> None:
        """Count; 0 makes the series."""
        with self._lock:
            series = self._of(attributes)
            series.total += amount
            series.moves += 1


class Histogram(Instrument):
    """Counts measurements in buckets by their size."""

    kind = "histogram"

    def record(self, amount: float, attributes: Mapping[str, Any] | None = None) -> None:
        """Count one measurement."""
        with self._lock:
            series = self._of(attributes)
            series.buckets[bisect_left(self.bounds, amount)] += 1
            series.total += amount
            series.moves += 1

    def _form(self, labels: str) -> str:
        name = self.name
        before = f"{labels}," if labels else ""
        braces = f"{{{labels}}}" if labels else ""
        lines = [f'{name}_bucket{{{before}le="{edge}"}} \0.0\n' for edge in (*self.bounds, "+Inf")]
        return "".join(lines) + f"{name}_count{braces} \0.0\n{name}_sum{braces} \0\n"

    def _numbers(self, series: _Series) -> tuple[float, ...]:
        counts = tuple(accumulate(series.buckets))
        return (*counts, counts[-1], float(series.total))


class Instruments:
    """Creates counters and histograms, as OpenTelemetry's ``Meter`` does."""

    def __init__(self) -> None:
        self._all: list[Instrument] = []

    def __iter__(self) -> Iterator[Instrument]:
        return iter(self._all)

    def create_counter(self, name: str, unit: str = "", description: str = "") -> Counter:
        """Make a counter."""
        made = Counter(name, unit, description)
        self._all.append(made)
        return made

    def create_histogram(
        self,
        name: str,
        unit: str = "",
        description: str = "",
        *,
        explicit_bucket_boundaries_advisory: Sequence[float],
    ) -> Histogram:
        """Make a histogram with these bounds."""
        made = Histogram(name, unit, description, explicit_bucket_boundaries_advisory)
        self._all.append(made)
        return made

    def text(self) -> str:
        """Return all lines."""
        return "".join([instrument.text() for instrument in self._all])

    def sweep(self, missing: Missing) -> None:
        """Forget series of topics and groups that no longer exist."""
        gone = {
            label: missing(label, set().union(*(each.names(label) for each in self._all)) - {""})
            for label in ("topic", "group")
        }
        for instrument in self._all:
            instrument.sweep(gone)

"""Every event that a broker emits has a listener."""

from __future__ import annotations

import dataclasses
from importlib import import_module
from pathlib import Path

import pytest

import holdfast
from holdfast.rpc.telemetry import metrics, prometheus

ROOT = Path(holdfast.__file__).parent
MODULES = [
    import_module(".".join(("holdfast", *path.relative_to(ROOT).with_suffix("").parts)))
    for layer in ("storage", "cluster", "rpc")
    for path in sorted((ROOT / layer).rglob("events.py"))
]
EVENTS = [
    kind
    for module in MODULES
    for kind in vars(module).values()
    if dataclasses.is_dataclass(kind) and kind.__module__ == module.__name__
]


def test_the_events_are_found():
    assert len(MODULES) >= 4
    assert len(EVENTS) > 50


@pytest.mark.parametrize("kind", EVENTS, ids=lambda kind: kind.__name__)
def test_every_event_has_a_metric(kind):
    assert kind in metrics.handlers(prometheus.Instruments()), "add it to rpc/telemetry/metrics.py"

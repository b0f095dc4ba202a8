"""Members whose records only transactions settle, judged over whole runs."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from holdfast.chaos.checker.delivery_events import Transacted
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.plans.planner import make_plan
from holdfast.chaos.sim.run import Run, run
from holdfast.chaos.sim.sabotage import NONE
from holdfast.client.transport.endpoint import Endpoint
from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.cluster.delivery.partition.ordered_flow import OrderedFlow
from holdfast.v1 import bus_pb2

#: By key, in order and in no order; one record in a transaction and several.
SEEDS = (0, 3, 7, 11, 12, 14, 21, 61)


def _plan(seed: int) -> Plan:
    return replace(make_plan(seed, changes=False), guests=("transactors",))


@pytest.mark.parametrize("seed", SEEDS)
def test_transactions_keep_their_guarantees_under_faults(seed: int) -> None:
    assert run(_plan(seed)).violations == ()


@pytest.mark.release
def test_the_seeds_cover_committed_refused_and_repeated_transactions(monkeypatch: pytest.MonkeyPatch) -> None:
    """The guarantees would also hold in a run without these cases."""
    outcomes: Counter[str] = Counter()
    calls: Counter[str] = Counter()
    together = 0
    shared: list[int] = []
    stream = Endpoint.stream

    def watch(endpoint: Endpoint, method: Any, request: Any) -> Any:
        if isinstance(request, bus_pb2.TransactManyRequest):
            shared.append(len(request.transactions))
        return stream(endpoint, method, request)

    monkeypatch.setattr(Endpoint, "stream", watch)
    for seed in SEEDS:
        began = Run(_plan(seed), NONE)
        began.execute()
        began.front.close()
        for event in began.history.events:
            if isinstance(event, Transacted):
                outcomes[event.outcome.value] += 1
                calls[event.transaction] += 1
                together = max(together, len(event.consumed))
    assert outcomes["ok"] > 300
    assert outcomes["unknown"] > 20
    assert outcomes["fail"] > 5
    assert sum(times > 1 for times in calls.values()) > 10
    assert together > 2
    assert sum(shared) > 50, "transactions share requests"


@pytest.mark.release
def test_the_same_seed_gives_the_same_trace() -> None:
    assert run(_plan(7)).trace == run(_plan(7)).trace


def test_the_checker_finds_records_that_only_the_broker_counts_as_leased(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The records lie behind one that the member released, unaware that its transaction had committed."""
    monkeypatch.setattr(OrderedFlow, "nack", Flow.nack)
    found = (violation.promise for seed in (12, 15, 18, 30) for violation in run(_plan(seed)).violations)
    assert "worker-stuck" in found

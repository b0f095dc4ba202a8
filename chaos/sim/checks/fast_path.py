"""Counts deliveries by the fast path, because a run without any says nothing about that path."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from holdfast.chaos.sim.bugs.planting import replaced
from holdfast.cluster.delivery.fetching.fetched import Fetched
from holdfast.cluster.delivery.group.live_group import LiveGroup

#: A storm can keep the handlers of one run from ever catching up, so only this many runs are judged together.
_ENOUGH_RUNS = 5


@contextmanager
def counting_fast_deliveries() -> Iterator[Counter[str]]:
    """Count each group's deliveries by the fast path while the context is open."""
    counts, stock = Counter[str](), LiveGroup.fetch_tail

    def fetch_tail(self: LiveGroup, *given: Any) -> Fetched | None:
        fetched = stock(self, *given)
        counts[self.name] += fetched is not None
        return fetched

    with replaced(LiveGroup, "fetch_tail", fetch_tail):
        yield counts


def misses_fast_path(counts: Sequence[int]) -> bool:
    """Tell from the counts of the runs with quiet handlers whether the fast path is out of their reach."""
    return len(counts) >= _ENOUGH_RUNS and not any(counts)

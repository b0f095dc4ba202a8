"""Ranks groups by their deliveries, because a delivery costs far more than a further record in it."""

from __future__ import annotations

from collections import Counter, defaultdict, deque

from holdfast.cluster.names import live_group

#: ``doctor`` and the metrics name at most this many groups.
MAX_BUSY_GROUPS = 5
#: A broker takes a sample every ten seconds, so the rates cover the last minute.
_PERIODS = 6


class BusyGroups:
    """Turns counts of deliveries into rates.

    Attributes:
        deliveries: the count of each group since the last sample. Callers add to it, which saves them a call.
        ranking: the groups with their deliveries per second, the busiest first. Any thread may read it.
    """

    def __init__(self, now: float) -> None:
        self.deliveries: defaultdict[str, int] = defaultdict(int)
        self.ranking: tuple[tuple[str, float], ...] = ()
        self._since = now
        self._periods: deque[tuple[float, dict[str, int]]] = deque(maxlen=_PERIODS)

    def sample(self, now: float, *, ranks: bool) -> None:
        """End a period. Without ``ranks``, leave the ranking empty, which saves the work for all groups."""
        self._periods.append((self._since, self.deliveries))
        self._since, self.deliveries = now, defaultdict(int)
        totals = Counter[str]()
        for _, counts in self._periods if ranks else ():
            for name, count in counts.items():
                totals[live_group(name)] += count  # A named replay counts for its group.
        seconds = max(now - self._periods[0][0], 1.0)
        self.ranking = tuple((name, count / seconds) for name, count in totals.most_common())

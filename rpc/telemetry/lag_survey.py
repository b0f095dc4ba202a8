"""Finds the partitions in which groups have a lag, and ranks them, with a bounded effort for each scrape."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence

from holdfast.cluster.delivery.log.lag import GROUP_EFFORT, FlowLag, Key
from holdfast.cluster.delivery.log.lag_walk import LagWalk
from holdfast.rpc.telemetry.gauges import GroupLag

#: One scrape spends at most this much ``FlowLag.effort`` on the survey, which takes up to a quarter second.
MAX_EFFORT = 30_000


class _Surveyed:
    """Holds what the survey last saw of one group.

    Attributes:
        behind: its partitions with a lag, the most urgent first.
    """

    __slots__ = ("behind", "partitions")

    def __init__(self) -> None:
        self.behind: dict[Key, GroupLag] = {}
        self.partitions = 0

    def rank(self) -> None:
        ranked = sorted(self.behind.items(), key=lambda item: _urgency(item[1]))
        # The alerts spare a group in which a record runs, so the best proof of that comes second.
        running = next((at for at, (_, lag) in enumerate(ranked) if lag.running), 0)
        if running:
            ranked.insert(1, ranked.pop(running))
        self.behind = dict(ranked)


class LagSurvey:
    """Goes through all partitions of all groups in turn. A scrape continues where the last one has ended.

    No group has priority, so the trouble of some groups can delay the discovery of another's, but never
    prevent it.

    Attributes:
        current: the partitions with a lag that the latest call of ``advance`` has read.
    """

    def __init__(self, max_effort: int = MAX_EFFORT) -> None:
        self._max_effort = max_effort
        self._groups: dict[str, _Surveyed] = {}
        #: The survey continues with this group. If it has begun the group, it continues after ``_after``.
        self._name = ""
        self._after: Key | None = None
        self._begun = _Surveyed()
        self.current: set[tuple[str, Key]] = set()

    def advance(
        self, walk: LagWalk, names: Sequence[str], describe: Callable[[str, FlowLag], GroupLag]
    ) -> None:
        """Read as many partitions as one scrape may, but none twice. ``names`` is in ascending order."""
        self._groups = {name: self._groups[name] for name in names if name in self._groups}
        self.current, left, begin = set(), self._max_effort, bisect_left(names, self._name)
        for name in (*names[begin:], *names[:begin]):
            if name != self._name:
                self._name, self._after, self._begun = name, None, _Surveyed()
            if left <= 0:
                return
            for lag in walk.group(name, self._after):
                if left <= 0:
                    return
                self._after, left = lag.key, left - lag.effort
                self._begun.partitions += 1
                if lag.records:
                    self._begun.behind[lag.key] = describe(name, lag)
                    self.current.add((name, lag.key))
            self._begun.rank()
            self._groups[name], left = self._begun, left - GROUP_EFFORT
            self._after, self._begun = None, _Surveyed()
        self._name = ""

    def ranked(self) -> Iterator[tuple[str, Key, GroupLag]]:
        """Yield each group's most urgent partition, then each group's second one, and so on."""
        rests = {name: iter(it.behind.items()) for name, it in self._groups.items() if it.behind}
        while rests:
            tier = [(name, *found) for name, rest in rests.items() if (found := next(rest, None))]
            yield from sorted(tier, key=lambda it: _urgency(it[2]))
            rests = {name: rests[name] for name, _, _ in tier}

    def correct(self, name: str, keys: Iterable[Key], found: dict[Key, GroupLag]) -> None:
        """Take newer figures for some of a group's partitions. One that is not ``found`` has gone."""
        group = self._groups[name]
        for key in keys:
            if key in found and found[key].records:
                group.behind[key] = found[key]
            else:
                del group.behind[key]

    def size_of(self, name: str) -> int | None:
        """Count a group's partitions, or return None if the survey has not reached the group yet."""
        return self._groups[name].partitions if name in self._groups else None

    @property
    def partitions(self) -> int:
        """Count the partitions of the groups that the survey has reached."""
        return sum(it.partitions for it in self._groups.values())

    @property
    def behind(self) -> int:
        """Count the partitions with a lag."""
        return sum(len(it.behind) for it in self._groups.values())


def _urgency(lag: GroupLag) -> tuple[bool, float, float]:
    return not lag.stuck, -lag.overdue_seconds, -lag.seconds

"""Reads the lags, members and dead letters of groups for a scrape."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, islice

from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.group.reports.assessment import assess
from holdfast.cluster.delivery.group.send.workload import Workload
from holdfast.cluster.delivery.log.lag import FlowLag, Key, LagReader
from holdfast.cluster.delivery.log.lag_walk import LagWalk
from holdfast.cluster.names import is_hidden
from holdfast.cluster.ports import Clock
from holdfast.cluster.state.dead_letter_view import dead_letter_topics
from holdfast.cluster.state.group_view import stored
from holdfast.errors import UnknownGroupError
from holdfast.rpc.telemetry.gauges import DeadLetters, GroupLag, GroupMembers, GroupsMoment
from holdfast.rpc.telemetry.lag_survey import MAX_EFFORT, LagSurvey
from holdfast.storage import group_members, groups, topics
from holdfast.storage.port import Reader, Store, Table

#: One metric has at most this many series.
MAX_SERIES = 1_000
#: One scrape reads at most this many definitions to find the dead-letter topics.
_DEFINITIONS = 500
#: Up to this many group names are read again at each scrape. A longer list is cached for ``_NAMES_S``.
_FEW = 1_000
_NAMES_S = 60.0
#: At most this many dead-letter topics are shown, those with dead letters first.
_MAX_DEAD = 200

#: This holds the figures that a scrape shows, by group and partition.
_Shown = dict[str, dict[Key, GroupLag]]


class LagGauges:
    """Reads the gauges of groups. Only one thread at a time may call it.

    Only the leader answers, so that a sum over nodes counts each lag once.
    The partitions with a lag come first, in the order of ``LagSurvey.ranked``. The other partitions follow,
    and those of groups without a lag and without members come last. The survey may be some scrapes old, but
    each figure that is shown is read afresh.

    Args:
        leads: whether this node leads now.
        workloads: what members work on, per group that has some connected.
        live_group: finds the leader's copy of a group that has members.
        stamp_us: the time along the log, on which ages are measured; None: the wall clock.
    """

    def __init__(
        self,
        store: Store,
        leads: Callable[[], bool],
        clock: Clock,
        workloads: Callable[[], Mapping[str, Workload]] = dict,
        *,
        live_group: Callable[[str], LiveGroup | None] = lambda _: None,
        stamp_us: Callable[[], int] | None = None,
        max_series: int | None = None,
        max_effort: int = MAX_EFFORT,
    ) -> None:
        self._store = store
        self._leads = leads
        self._stamp_us = stamp_us or clock.wall_us
        self._clock = clock
        self._workloads = workloads
        self._live_group = live_group
        self._max_series = max_series or MAX_SERIES
        self._names = _Names()
        self._survey = LagSurvey(max_effort)
        self._definitions = _Round()
        #: This maps each group whose definition has been read to its dead-letter topic, if it has one.
        self._dead_of: dict[str, str] = {}

    def __call__(self) -> GroupsMoment:
        """
        Raises:
            HoldfastError: the store is closing, or damaged.
        """
        if not self._leads():
            return GroupsMoment()
        with LagWalk(self._store) as walk:
            return self._read(walk)

    def _read(self, walk: LagWalk) -> GroupsMoment:
        counts, workloads, survey = _members(walk.reader), self._workloads(), self._survey
        visible = self._names.read(walk.reader, self._clock.monotonic())
        # The group of a named replay is hidden, but has series while it has members.
        names = sorted({*visible, *counts})
        survey.advance(walk, names, partial(self._describe, walk))
        shown = self._with_lag(walk)
        listed = list(dict.fromkeys(chain(shown, counts, names)))[: self._max_series]
        lagging_left_out = survey.behind - sum(
            it.records > 0 for each in shown.values() for it in each.values()
        )
        self._add_others(walk, shown, listed)
        lags = tuple(lag for each in shown.values() for lag in each.values())
        # Until the survey has reached all groups, the number of committed offsets is the best estimate.
        is_complete = all(survey.size_of(name) is not None for name in names)
        total = survey.partitions if is_complete else max(survey.partitions, walk.reader.count(Table.OFFSETS))
        dead, dead_left_out = self._dead(walk.reader, walk.lags, visible)
        return GroupsMoment(
            lags,
            tuple(
                GroupMembers(name, counts.get(name, 0), *workloads.get(name, Workload())) for name in listed
            ),
            max(0, total - len(lags)),
            dead,
            len(names) - len(listed),
            dead_left_out,
            tuple(self._pauses(walk.lags, listed)),
            lagging_left_out,
        )

    def _with_lag(self, walk: LagWalk) -> _Shown:
        """Return the present figures of the most urgent partitions that the survey has found."""
        shown: _Shown = {}
        for name, key, lag in islice(self._survey.ranked(), self._max_series):
            shown.setdefault(name, {})[key] = lag
        for name, lags in shown.items():
            if outdated := [key for key in lags if (name, key) not in self._survey.current]:
                found: dict[Key, GroupLag] = {}
                with suppress(UnknownGroupError):
                    found = {
                        it.key: self._describe(walk, name, it) for it in walk.lags.group(name, keys=outdated)
                    }
                self._survey.correct(name, outdated, found)
                for key in outdated:
                    del lags[key]
                lags.update(found)
        return shown

    def _add_others(self, walk: LagWalk, shown: _Shown, names: Sequence[str]) -> None:
        """Fill the remaining series with the other partitions of these groups, in this order."""
        room = self._max_series - sum(map(len, shown.values()))
        for name in names:
            lags = shown.setdefault(name, {})
            if room and len(lags) != self._survey.size_of(name):
                for lag in islice((it for it in walk.group(name) if it.key not in lags), room):
                    lags[lag.key], room = self._describe(walk, name, lag), room - 1

    def _describe(self, walk: LagWalk, name: str, lag: FlowLag) -> GroupLag:
        if not lag.records:
            return GroupLag(name, lag.topic, lag.key[1], 0)
        now_us = self._stamp_us()
        found = assess(walk.lags, lag, self._live_group(name), self._clock.monotonic(), now_us)
        seconds = (max(now_us, lag.last_append_us) - lag.oldest_append_us) / 1e6
        counts = lag.retrying, lag.parked, found.running, found.stuck
        return GroupLag(name, lag.topic, lag.key[1], lag.records, seconds, *counts, found.overdue_seconds)

    def _pauses(self, lags: LagReader, names: Sequence[str]) -> Iterator[tuple[str, float]]:
        """Yield the paused groups from their rows, because a group without members is not in memory."""
        now_us = self._stamp_us()
        for name in names:
            if since_us := lags.paused_at_us(name):
                yield name, max(0, now_us - since_us) / 1e6

    def _dead(
        self, reader: Reader, lags: LagReader, names: Sequence[str]
    ) -> tuple[tuple[DeadLetters, ...], int]:
        """Return the waiting dead letters by topic, and the number of topics that are left out."""
        known = self._names.known
        if len(self._dead_of) > len(known) or not self._dead_of.keys() <= known:
            self._dead_of = {name: topic for name, topic in self._dead_of.items() if name in known}
        for name, _ in zip(self._definitions.turn(names), range(_DEFINITIONS), strict=False):
            row = groups.read(reader, name)
            topic = "" if row is None else stored(row).definition.dead_letter_topic
            if topic:
                self._dead_of[name] = topic
            else:
                self._dead_of.pop(name, None)
            self._definitions.after = name
        wanted = dead_letter_topics(reader, self._dead_of.values())
        found = [
            DeadLetters(name, sum(lag.records for lag in lags.dead_letters(there)))
            for name in wanted
            if (there := topics.find(reader, name)) is not None
        ]
        found.sort(key=lambda it: not it.records)
        return tuple(found[:_MAX_DEAD]), max(0, len(found) - _MAX_DEAD)


class _Names:
    """Lists all group names in order. Thousands are read again only each minute or if their number changes.

    Attributes:
        known: the same names as a set.
    """

    def __init__(self) -> None:
        self.known: frozenset[str] = frozenset()
        self._names: list[str] = []
        self._count = -1
        self._read_at = 0.0

    def read(self, reader: Reader, now: float) -> list[str]:
        """Return them."""
        count = groups.count(reader)
        if count != self._count or count <= _FEW or now - self._read_at > _NAMES_S:
            self._names = [name for name in groups.list_groups(reader) if not is_hidden(name)]
            self.known = frozenset(self._names)
            self._count, self._read_at = count, now
        return self._names


class _Round:
    """Goes through names in turn, from look to look."""

    def __init__(self) -> None:
        self.after = ""

    def turn(self, names: Sequence[str]) -> Iterator[str]:
        """Yield each name once, beginning with the one that follows ``after``, and wrapping around."""
        begin = bisect_right(names, self.after)
        yield from names[begin:]
        yield from names[:begin]


def _members(reader: Reader) -> dict[str, int]:
    """Count the members of each group that has any."""
    counts: dict[str, int] = {}
    for name, _, _ in group_members.scan_all(reader):
        counts[name] = counts.get(name, 0) + 1
    return counts

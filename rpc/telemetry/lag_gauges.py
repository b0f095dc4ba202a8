"""Reads the lags, members and dead letters of groups for a scrape."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain, islice

from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.group.reports.assessment import Assessment, assess
from holdfast.cluster.delivery.group.send.workload import Workload
from holdfast.cluster.delivery.log.lag import FlowLag, LagReader
from holdfast.cluster.names import is_hidden
from holdfast.cluster.ports import Clock
from holdfast.cluster.state.dead_letter_view import dead_letter_topics
from holdfast.cluster.state.group_view import stored
from holdfast.errors import UnknownGroupError
from holdfast.rpc.telemetry.gauges import DeadLetters, GroupLag, GroupMembers, GroupsMoment
from holdfast.storage import group_members, groups, topics
from holdfast.storage.port import Reader, Store, Table

#: These limits on the series of one metric, and on the groups and partitions read, keep a scrape short.
MAX_SERIES = 1_000
MAX_ROWS = 2_000
#: One scrape reads at most this many definitions to find the dead-letter topics.
_DEFINITIONS = 500
#: Up to this many group names are read again at each scrape. A longer list is cached for ``_NAMES_S``.
_FEW = 1_000
_NAMES_S = 60.0
#: At most this many dead-letter topics are shown.
_MAX_DEAD = 200


class LagGauges:
    """Reads the gauges of groups. Only one thread at a time may call it.

    Only the leader answers, so that a sum over nodes counts each lag once.
    Groups with members come first, then groups with a lag. If one scrape cannot read all groups, the next
    scrape continues where it ended, and any group with a lag is shown from then on.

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
        max_series: int = MAX_SERIES,
        max_rows: int = MAX_ROWS,
    ) -> None:
        self._store = store
        self._leads = leads
        self._stamp_us = stamp_us or clock.wall_us
        self._clock = clock
        self._workloads = workloads
        self._live_group = live_group
        self._max_series = max_series
        self._max_rows = max_rows
        self._names = _Names()
        #: These groups had a lag at the last scrape.
        self._behind: list[str] = []
        self._looks = _Round()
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
        with self._store.read() as reader:
            return self._read(reader)

    def _read(self, reader: Reader) -> GroupsMoment:
        counts, workloads = _members(reader), self._workloads()
        names = self._names.read(reader, self._clock.monotonic())
        lags = LagReader(reader)
        begun = reader.count(Table.OFFSETS)
        all_fit = len(names) + begun <= self._max_rows
        found, complete = self._lags(reader, lags, names, counts, all_fit=all_fit)
        # Groups with members come first, and then groups with a lag.
        found.sort(key=lambda lag: (lag.group not in counts, lag.records == 0))
        shown = found[: self._max_series]
        # If the scan stopped early, estimate the total from the number of committed offsets, which is free.
        total = len(found) if complete else max(len(found), begun)
        others = (name for name in names if name not in counts)
        listed = list(islice(chain(counts, others), self._max_series))
        dead, dead_left_out = self._dead(reader, lags, names)
        return GroupsMoment(
            tuple(shown),
            tuple(
                GroupMembers(name, counts.get(name, 0), *workloads.get(name, Workload())) for name in listed
            ),
            total - len(shown),
            dead,
            max(0, len(names) - len(listed)),
            dead_left_out,
            tuple(islice(self._pauses(lags, [*self._behind, *listed]), self._max_series)),
        )

    def _pauses(self, lags: LagReader, names: Sequence[str]) -> Iterator[tuple[str, float]]:
        """Yield the paused groups from their rows, because a group without members is not in memory."""
        now_us = self._stamp_us()
        for name in dict.fromkeys(names):
            if since_us := lags.paused_at_us(name):
                yield name, max(0, now_us - since_us) / 1e6

    def _lags(
        self,
        reader: Reader,
        lags: LagReader,
        names: Sequence[str],
        counts: Mapping[str, int],
        *,
        all_fit: bool,
    ) -> tuple[list[GroupLag], bool]:
        """Return partitions of groups, and whether they are all.

        Where many groups make all else slow too, few are read.
        """
        found: list[GroupLag] = []
        now, now_us = self._clock.monotonic(), self._stamp_us()
        looked, done = 0, set()
        most = self._max_rows if all_fit else self._max_rows // 4

        def look(name: str, *, behind_only: bool = False) -> None:
            nonlocal looked
            looked += 1
            try:
                for lag in lags.group(name):
                    looked += lag.looked
                    if lag.records or not behind_only:
                        assessed = assess(lags, lag, self._live_group(name), now, now_us)
                        found.append(_shown(name, lag, assessed, now_us))
                    if looked >= most:
                        return
            except UnknownGroupError:
                # The group was deleted since the last scrape, or is being deleted while it still has members.
                pass
            done.add(name)

        for name in dict.fromkeys((*self._behind, *counts)):
            if looked >= (most if all_fit else most * 3 // 4):
                break
            look(name)
        for name in self._looks.turn(names):
            if looked >= most:
                break
            if name not in done:
                # If there are too many groups for one scrape, each scrape reads different groups. Omit those
                # without a lag, or their series would come and go.
                look(name, behind_only=not all_fit)
            self._looks.after = name
        self._behind = list(dict.fromkeys(lag.group for lag in found if lag.records))
        return found, len(done) >= len(names)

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
        found = []
        for name in wanted[:_MAX_DEAD]:
            there = topics.find(reader, name)
            if there is not None:
                found.append(DeadLetters(name, sum(lag.records for lag in lags.dead_letters(there))))
        return tuple(found), max(0, len(wanted) - _MAX_DEAD)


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


def _shown(group: str, lag: FlowLag, assessed: Assessment, now_us: int) -> GroupLag:
    behind = max(now_us, lag.last_append_us) - lag.oldest_append_us if lag.records else 0
    counts = lag.retrying, lag.parked, assessed.running, assessed.stuck
    return GroupLag(
        group, lag.topic, lag.key[1], lag.records, behind / 1e6, *counts, assessed.overdue_seconds
    )


def _members(reader: Reader) -> dict[str, int]:
    """Count the members of each group that has any."""
    counts: dict[str, int] = {}
    for name, _, _ in group_members.scan_all(reader):
        counts[name] = counts.get(name, 0) + 1
    return counts

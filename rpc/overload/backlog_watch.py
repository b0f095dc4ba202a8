"""Keeps what a broker knows about a topic with backlog limits between two readings."""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from typing import NamedTuple

from holdfast.cluster.delivery.log.backlog import Backlog, BacklogReading
from holdfast.cluster.state.backlog_limits import from_stored
from holdfast.errors import OverloadedError
from holdfast.storage.topics import TopicRow

#: Producers are asked to pause once this share of a limit is used, for at most ``LONGEST_PAUSE_MS``.
SLOW_FROM = 0.5
LONGEST_PAUSE_MS = 1_000
#: A group's limit still applies for this long after its last member was seen, which covers a restart of its
#: consumers.
ABSENT_S = 60.0

#: A reading of the backlog stays valid for these times. The shorter time applies once ``SLOW_FROM`` of a
#: limit is used.
_GOOD_S = 0.1
_GOOD_WHEN_CLOSE_S = 0.005
#: The leader's clock has jumped if its append times advance by this much more than this node's clock.
_LEAP_US = 1_000_000
#: A group's rate is measured over at least ``_RATE_OVER_S`` and ``_RATE_OVER_RECORDS``. If the group settles
#: fewer records, the measurement ends after ``_RATE_LONGEST_S``.
_RATE_OVER_S = 1.0
_RATE_OVER_RECORDS = 10
_RATE_LONGEST_S = 20.0
#: A measured rate stays valid for this long. A wait estimated from it is raised by the share ``_RATE_ERROR``.
_RATE_KNOWN_S = 60.0
_RATE_ERROR = 0.25


class Use(NamedTuple):
    """Says how much of a topic's limits is used, by the group that has used most.

    Attributes:
        group: that group, or None if no group counts.
        share: the used fraction. From 1 on, publishes are refused.
        expected: what it will come to if the group goes on at its pace; no less than ``share``.
    """

    group: Backlog | None
    share: float
    expected: float


class WatchedTopic:
    """Holds the last reading of a topic's backlogs, and what was published since.

    Attributes:
        found: the last complete reading.
        added: records on their way since then.
        next_at: when more may be read.
        reading: a reading that is under way.
    """

    __slots__ = (
        "_ages",
        "_rates",
        "_seated_at",
        "added",
        "asked_at",
        "found",
        "next_at",
        "read_at",
        "reading",
        "topic",
    )

    def __init__(self, topic: TopicRow) -> None:
        self.topic = topic
        self.found: Sequence[Backlog] = ()
        self.added = 0
        self.asked_at = 0.0
        self.read_at = self.next_at = -math.inf
        self.reading: BacklogReading | None = None
        self._seated_at: dict[str, float] = {}
        self._ages = Ages()
        self._rates = {limit.group: SettleRate() for limit in from_stored(topic.backlog)}

    def take(self, found: Sequence[Backlog], now: float) -> None:
        """Take note of a complete reading."""
        self.found, self.read_at, self.added = found, now, 0
        self._ages.met(found, now)
        for each in found:
            if each.has_members:
                self._seated_at[each.limit.group] = now
            self._rates[each.limit.group].met(each, now)

    def is_stale(self, now: float, use: Use) -> bool:
        """Tell whether to read the backlogs again. A reading ages sooner when a limit is near."""
        good = _GOOD_S if use.expected < SLOW_FROM else _GOOD_WHEN_CLOSE_S
        return self.reading is None and now >= self.next_at and now - self.read_at >= good

    def use(self, now: float, exempt: Collection[str] = ()) -> Use:
        """Return what is used of the limits of all groups but the exempt ones."""
        worst, most, expected = None, 0.0, 0.0
        for each in self.found:
            limit = each.limit
            absent = now - self._seated_at.get(limit.group, -math.inf) > ABSENT_S
            if absent or not each.reads or limit.group in exempt:
                continue
            records = each.records + self.added
            share = limit.used(records, self._ages.of(each.oldest_us, now) * 1_000)
            expected = max(
                expected, share, limit.used(0, self._rates[limit.group].wait_s(records, now) * 1_000)
            )
            if worst is None or share > most:
                worst, most = each, share
        return Use(worst, most, expected)

    def refusal(self, group: Backlog, now: float) -> OverloadedError:
        name, topic = group.limit.group, self.topic.name
        seconds = self._ages.of(group.oldest_us, now)
        return OverloadedError(
            f"group {name!r} is {group.records} records and {seconds:.0f} s behind in topic {topic!r}, "
            "and has reached its backlog limit; publish again when it has caught up",
            metadata={"cause": "backlog", "group": name, "topic": topic},
            retry_after_ms=LONGEST_PAUSE_MS,
        )


class Ages:
    """Tells how old records are.

    Their stamps are those of the leader's clock. What that says now is known within bounds: the newest record
    was appended between the last two readings. Since then this broker's monotonic clock counts, and never its
    wall clock. When the stamps leap ahead, the records before that are not older for it.
    """

    __slots__ = ("_high_us", "_leap_at_us", "_leap_us", "_low_us", "_newest_us", "_read_at")

    def __init__(self) -> None:
        self._newest_us = 0
        self._read_at = -math.inf
        #: These are the lower and the upper bound of the leader's clock at the last reading.
        self._low_us = 0.0
        self._high_us = math.inf
        self._leap_us = 0.0
        self._leap_at_us = 0

    def met(self, found: Sequence[Backlog], now: float) -> None:
        """Take note of the newest record of a reading."""
        # Keep the previous time if no group reads the topic now, or if the topic could not be read.
        newest = max((each.newest_us for each in found), default=0) or self._newest_us
        passed = (now - self._read_at) * 1_000_000
        low, high = (self._low_us + passed if self._newest_us else 0.0), self._high_us + passed
        if newest != self._newest_us:
            if newest > high + _LEAP_US:
                self._leap_us += newest - high
                self._leap_at_us = newest
            low, high = max(low, newest), min(high, newest + passed)
            if low > high:  # The leader's clock has run faster or slower than this node's clock.
                low, high = newest, newest + passed
        self._newest_us, self._low_us, self._high_us, self._read_at = newest, low, high, now
        if all(not each.oldest_us or each.oldest_us >= self._leap_at_us for each in found):
            self._leap_us = 0.0

    def of(self, append_us: int, now: float) -> float:
        """Return how many seconds ago a record was appended, at least; of 0: 0."""
        if not append_us:
            return 0.0
        leap = self._leap_us if append_us < self._leap_at_us else 0.0
        return max(0.0, (self._low_us - append_us - leap) / 1_000_000 + now - self._read_at)


class SettleRate:
    """Measures a busy group's best rate of the last minute, in settled records a second.

    The age of records shows an overload too late, because it keeps growing long after producers have stopped.
    This rate says at once how long the newest record will wait.
    """

    __slots__ = ("_best", "_best_at", "_done", "_since", "_waiting")

    def __init__(self) -> None:
        self._since = -math.inf
        self._done = self._waiting = 0
        self._best = 0.0
        self._best_at = -math.inf

    def met(self, backlog: Backlog, now: float) -> None:
        """Take note of a reading."""
        passed, done = now - self._since, backlog.done - self._done
        if 0 <= done < self._waiting:
            if passed < _RATE_OVER_S or (done < _RATE_OVER_RECORDS and passed < _RATE_LONGEST_S):
                return
            if done and (done / passed >= self._best or now - self._best_at > _RATE_KNOWN_S / 2):
                self._best, self._best_at = done / passed, now
        # Start a new measurement, also if the group was idle or its position was moved.
        self._since, self._done, self._waiting = now, backlog.done, backlog.records

    def wait_s(self, records: int, now: float) -> float:
        """Return how long the last of this many records may have to wait; 0 when that is not known."""
        return (1.0 + _RATE_ERROR) * records / self._best if now - self._best_at <= _RATE_KNOWN_S else 0.0

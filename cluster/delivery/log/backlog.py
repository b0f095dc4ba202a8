"""Computes the backlog of each group for which a topic has a limit, from stored rows, in bounded steps."""

from __future__ import annotations

from typing import NamedTuple

from holdfast.cluster.delivery.log.lag import Key, LagReader
from holdfast.cluster.state.backlog_limits import BacklogLimit, from_stored
from holdfast.storage import group_members, groups
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow


class Backlog(NamedTuple):
    """Holds one group's backlog in one topic; times are append times, in microseconds since the Unix epoch.

    Attributes:
        reads: whether it reads the topic.
        records: neither settled nor parked. A parked record does not wait for consumers.
        oldest_us: of the oldest of them; 0: there are none.
        newest_us: of the last record of the topic; 0: there never was any.
        done: records that do not wait any more; grows as the group settles.
    """

    limit: BacklogLimit
    exists: bool
    reads: bool = False
    has_members: bool = False
    records: int = 0
    oldest_us: int = 0
    newest_us: int = 0
    done: int = 0


class BacklogReading:
    """Reads the backlogs of a topic, a step at a time, so that others get their turn in between.

    Each step may read a snapshot of its own: records that come and go meanwhile are of no account here.
    """

    def __init__(self, topic: TopicRow) -> None:
        self._topic = topic
        self._left = list(reversed(from_stored(topic.backlog)))
        self._after: Key | None = None
        self._now: Backlog | None = None
        self.found: list[Backlog] = []

    def step(self, reader: Reader, rows: int) -> bool:
        """Read about ``rows`` more rows; return True when ``found`` is complete.

        Raises:
            DamagedRowError: a row that is needed is damaged.
        """
        lags = LagReader(reader)
        looked = 0
        while self._left:
            limit = self._left[-1]
            if not groups.exists(reader, limit.group):
                self._finish(Backlog(limit, exists=False))
                continue
            if self._now is None:
                seated = next(group_members.scan(reader, limit.group), None) is not None
                self._now = Backlog(limit, exists=True, has_members=seated)
            for lag in lags.group(limit.group, self._after, only=self._topic):
                waiting = lag.records - lag.parked
                self._now = self._now._replace(
                    reads=True,
                    records=self._now.records + max(0, waiting),
                    oldest_us=min(filter(None, (self._now.oldest_us, lag.oldest_live_us)), default=0),
                    newest_us=max(self._now.newest_us, lag.last_append_us),
                    done=self._now.done + lag.end - lag.records,
                )
                self._after = lag.key
                looked += lag.looked
                if looked >= rows:
                    return False
            self._finish(self._now)
        return True

    def _finish(self, backlog: Backlog) -> None:
        self.found.append(backlog)
        self._left.pop()
        self._after, self._now = None, None


def read_backlogs(reader: Reader, topic: TopicRow) -> list[Backlog]:
    """Read all backlogs of a topic at once, one per group.

    Raises:
        DamagedRowError: a row that is needed is damaged.
    """
    reading = BacklogReading(topic)
    while not reading.step(reader, 1 << 30):
        pass
    return reading.found

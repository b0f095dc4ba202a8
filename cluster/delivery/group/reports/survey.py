"""Assesses all partitions of a group in steps, for the diagnosis and the list of stuck records.

Each step has its own snapshot, and may run on a thread. The totals cover every partition.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from typing import NamedTuple

from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.group.reports.assessment import (
    RETRYING,
    STUCK,
    WAITING,
    Assessed,
    Assessment,
    assess,
)
from holdfast.cluster.delivery.log.lag import FlowLag, Key, LagReader
from holdfast.common.places import PlaceById
from holdfast.storage.port import Reader

#: A partition takes about as long to assess as this many rows take to read.
PARTITION_ROWS = 10
_URGENCY = {STUCK: 0, RETRYING: 1}


class Found(NamedTuple):
    """Describes a record that has failed or is begun."""

    lag: FlowLag
    offset: int
    assessed: Assessed
    since_us: int

    @property
    def rank(self) -> tuple[int, int, PlaceById]:
        """Sort stuck records first and retrying ones next, and each kind by age."""
        return _URGENCY.get(self.assessed.status, 2), self.since_us, (*self.lag.key, self.offset)


class Survey:
    """Collects the assessments of a group's partitions.

    Args:
        group: None: nobody is a member.
        now, now_us: the present on the group's clock, and along the log.
        limit: how many records ``urgent`` holds.

    Attributes:
        assessments: by partition, in the order of ``LagReader.group``.
        stuck: the number of records that need a person.
        urgent: the failed records with the lowest rank that nobody has begun. The last step fills it.
    """

    def __init__(self, name: str, group: LiveGroup | None, now: float, now_us: int, limit: int = 1) -> None:
        self.name, self.now, self.now_us, self.limit = name, now, now_us, limit
        self._group = group
        self.assessments: dict[Key, Assessment] = {}
        self.stuck = 0
        self.urgent: list[Found] = []
        self.is_done = False

    def step(self, reader: Reader, max_rows: int) -> None:
        """Assess further partitions until about ``max_rows`` rows are read. A failed step can be repeated.

        Raises:
            UnknownGroupError: there is none of this name.
            DamagedRowError: a row that is needed is damaged.
        """
        lags, rows = LagReader(reader), 0
        for lag in lags.group(self.name, next(reversed(self.assessments), None)):
            self.assessments[lag.key] = found = assess(lags, lag, self._group, self.now, self.now_us)
            self.stuck += found.stuck
            if (rows := rows + PARTITION_ROWS + lag.looked + len(found.begun)) >= max_rows:
                return
        self.urgent, self.is_done = self._find_urgent(), True

    def begun(self) -> Iterator[Found]:
        """Yield the records that members have probably begun, in the order of each partition's leases."""
        for each in self.assessments.values():
            for offset, record in each.begun.items():
                yield Found(each.lag, offset, record, record.since_us(self.now_us))

    def _find_urgent(self) -> list[Found]:
        failing = [it for it in self.assessments.values() if it.lag.failed]
        failing.sort(key=lambda it: it.lag.failed.earliest_us)
        urgent: list[Found] = []
        for status in (STUCK, RETRYING, WAITING):
            room, oldest = self.limit - len(urgent), list[Found]()
            for each in failing if room else ():
                earliest = each.lag.failed.earliest_us, (*each.lag.key, 0)
                if len(oldest) == room and oldest[-1].rank[1:] < earliest:
                    break  # Every record of this partition and of the later ones is younger.
                oldest += (
                    Found(each.lag, offset, Assessed(status, since_us), since_us)
                    for since_us, offset in each.oldest(status, room)
                )
                oldest = heapq.nsmallest(room, oldest, key=lambda it: it.rank)
            urgent += oldest
        return urgent

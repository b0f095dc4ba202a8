"""Remembers how far recalled records had come, so that they go on from there when they return.

Otherwise, recalls that come faster than a batch fills, or than a failed batch is halved, would stop a handler
for ever. For example, ``max_wait`` is 10 s, and a cancel recalls the partition every 8 s::

    time  with this memory                     without it
     0 s  A arrives, and waits until 10 s.     A arrives, and waits until 10 s.
     8 s  A returns, and waits until 10 s.     A returns, and waits until 18 s.
    10 s  A begins.
    16 s                                       A returns, and waits until 26 s.

A worker cannot know whether a record will return, because it may be cancelled or go to another worker. That
worker starts afresh, but only once, because it then remembers the record too.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple

from holdfast.client.handlers.scheduling.job import Job

#: Beyond the records that fit into the runner, this many are remembered, because some of them never return.
_SPARE = 10_000


class _Progress(NamedTuple):
    most: int
    waits_since: float
    turn: int


class RecalledJobs:
    """Holds the progress of the latest recalled records, and forgets the oldest beyond a limit."""

    def __init__(self) -> None:
        self._by_place: OrderedDict[tuple[str, int, int], _Progress] = OrderedDict()

    def remember(self, job: Job, capacity: int) -> None:
        """Note the progress of a job that leaves a runner with room for ``capacity`` records."""
        self._by_place[job.record[:3]] = _Progress(job.most, job.waits_since, job.turn)
        if len(self._by_place) > capacity + _SPARE:
            self._by_place.popitem(last=False)

    def restore(self, job: Job, max_wait: float) -> None:
        """Give a new job the progress that its record had made, if the record was recalled."""
        if self._by_place and (progress := self._by_place.pop(job.record[:3], None)):
            job.is_recalled, job.waits_since, job.turn = True, progress.waits_since, progress.turn
            if progress.most < job.most:
                # A half never waits, even if it now stands behind records that may.
                job.most, job.waits_since = progress.most, min(job.waits_since, job.since - max_wait)

"""Defines a simulated group with a filter, and the planted bugs of filters."""

from __future__ import annotations

import random
from contextlib import AbstractContextManager

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.chaos.sim.clients.workers import Work
from holdfast.cluster.delivery.fetching.record_filter import RecordFilter
from holdfast.cluster.delivery.group.send.skipping import Skipping
from holdfast.cluster.delivery.log.batch_cache import Columns
from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.conditions.budget import Budget
from holdfast.storage.topics import TopicRow


class Filtered(Work):
    """Describes a group whose filter rejects some keys, or nearly all."""

    group = "filtered"
    topic, dead = "mixed", "mixed.dead"
    topics = {topic: 2, dead: 1}

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.draw_filter(rng)


def _first_unjudged() -> AbstractContextManager[None]:
    stock = RecordFilter.judge

    def judge(
        self: RecordFilter, topic: TopicRow, columns: Columns, first: int, end: int, budget: Budget
    ) -> bytes:
        verdicts = stock(self, topic, columns, first, end, budget)
        return verdicts and b"\0" + verdicts[1:]

    return replaced(RecordFilter, "judge", judge)


def _whole_batch_skipped() -> AbstractContextManager[None]:
    stock = RecordFilter.judge

    def judge(
        self: RecordFilter, topic: TopicRow, columns: Columns, first: int, end: int, budget: Budget
    ) -> bytes:
        verdicts = stock(self, topic, columns, first, end, budget)
        return verdicts[:1] * len(verdicts) if any(verdicts[:1]) else verdicts

    return replaced(RecordFilter, "judge", judge)


def _skips_in_memory() -> AbstractContextManager[None]:
    def skip(self: Skipping, flow: Flow, first: int, verdicts: bytes, now: float) -> None:
        if ranges := [(at, at + 1) for at, verdict in enumerate(verdicts, first) if verdict]:
            flow.skip(ranges)

    return replaced(Skipping, "skip", skip)


PLANTED = (
    Planted("first_unjudged", "the first record of a batch passes every filter", _first_unjudged),
    Planted("whole_batch_skipped", "a batch is skipped if its first record is", _whole_batch_skipped),
    Planted("skips_in_memory", "skipped records are not settled in the log", _skips_in_memory),
)

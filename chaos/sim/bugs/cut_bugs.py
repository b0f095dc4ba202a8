"""Plants bugs in cuts and in merged replays."""

from __future__ import annotations

from contextlib import AbstractContextManager
from itertools import count
from typing import Any

from holdfast.chaos.sim.bugs.planting import Planted, replaced, together
from holdfast.cluster.delivery.log import merging
from holdfast.rpc.services.consume.merged_reading import MergedReading
from holdfast.storage import partitions
from holdfast.storage.partitions import PartitionState
from holdfast.storage.port import Reader


def _shifted(entries: int, *, odd_topics_only: bool = False) -> AbstractContextManager[None]:
    stock = partitions.offset_after

    def offset_after(r: Reader, topic_id: int, partition: int, state: PartitionState, index: int) -> int:
        shift = 0 if odd_topics_only and topic_id % 2 == 0 else entries
        return stock(r, topic_id, partition, state, index + shift)

    return replaced(partitions, "offset_after", offset_after)


def _trims_silently() -> AbstractContextManager[None]:
    stock = partitions.trim
    return replaced(
        partitions, "trim", lambda *args, **options: stock(*args, **options | {"for_cuts": False})
    )


def _ties_by_chance() -> AbstractContextManager[None]:
    stock, calls = MergedReading.choose, count()
    sign = 1

    def choose(*args: Any) -> Any:
        nonlocal sign
        sign = 1 if next(calls) % 2 else -1
        return stock(*args)

    return together(
        replaced(MergedReading, "choose", choose),
        replaced(merging, "log_order", lambda row: (row.appended_at, sign * row.topic_id, row.partition)),
    )


PLANTED = (
    Planted("cut_too_early", "a cut lies before the last entry that it names", lambda: _shifted(-1)),
    Planted("cut_too_late", "a cut takes in later entries", lambda: _shifted(20)),
    Planted("cut_by_topic", "a cut lies elsewhere in some topics", lambda: _shifted(3, odd_topics_only=True)),
    Planted("trim_forgets_cuts", "retention does not note which cuts it has passed", _trims_silently),
    Planted(
        "merged_by_topic",
        "a merged replay reads one topic after the other",
        lambda: replaced(merging, "log_order", lambda row: (row.topic_id, row.appended_at, row.partition)),
    ),
    Planted("merged_ties_by_chance", "the order within one entry differs between replays", _ties_by_chance),
)

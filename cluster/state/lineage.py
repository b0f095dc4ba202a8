"""Remembers where brokers have copied records, for erases and for the lists of dead letters."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast.cluster.state.context import EntryContext
from holdfast.common.feature_levels import LINEAGE
from holdfast.storage import lineage, topics


def note_copies(
    context: EntryContext, source_ids: Iterable[int], target_id: int, *, dead_letters: bool = False
) -> None:
    """Note that an operation has appended copies of the sources' records to a topic."""
    if context.level < LINEAGE.level:
        return
    found = (topics.read(context.w, topic_id) for topic_id in source_ids)
    lineage.add_sources(context.w, target_id, [topic.name for topic in found if topic is not None])
    if dead_letters:
        lineage.note_dead_letters(context.w, target_id)

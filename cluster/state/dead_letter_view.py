"""Decides which topics are dead-letter topics, for the summary, the gauges, retention and compaction."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast.cluster.state.route_view import scan_routes
from holdfast.storage import lineage, topics
from holdfast.storage.port import Reader


def dead_letter_topics(reader: Reader, of_groups: Iterable[str]) -> list[str]:
    """List by name the topics that a group or a route sends its dead letters to, or has sent some to.

    Args:
        of_groups: the topics that groups name. There may be many groups, so callers read them in steps.
    """
    names = {*of_groups, *(route.definition.dead_letter_topic for route in scan_routes(reader))}
    used = (topics.read(reader, topic_id) for topic_id in lineage.with_dead_letters(reader))
    names.update(topic.name for topic in used if topic is not None)
    return sorted(names - {""})

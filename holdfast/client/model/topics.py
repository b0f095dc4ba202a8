"""Converts a topic from its wire form."""

from __future__ import annotations

from typing import Any

from holdfast.client.model.backlog import from_backlogs, from_limits
from holdfast.client.model.times import from_us
from holdfast.client.model.types import PartitionInfo, TopicInfo
from holdfast.common.priorities import priority_of
from holdfast.settings.topics import TOPIC_LIMITS
from holdfast.v1 import topics_pb2


def to_topic_info(topic: topics_pb2.Topic) -> TopicInfo:
    """Convert a topic from its wire form."""
    limits: dict[str, Any] = {
        each.name: each.unit.from_wire(getattr(topic.limits, each.field)) for each in TOPIC_LIMITS
    }
    limits |= {
        "backlog": from_limits(topic.limits.backlog),
        "priority": priority_of(topic.limits.priority).word,
    }
    return TopicInfo(
        name=topic.name,
        partitions=topic.partitions,
        created_at=from_us(topic.created_at_us),
        partition_info=tuple(
            [
                PartitionInfo(
                    part.partition, part.start_offset, part.end_offset, part.bytes, part.removed_records
                )
                for part in topic.partition_info
            ]
        ),
        backlogs=from_backlogs(topic.backlogs),
        **limits,
    )

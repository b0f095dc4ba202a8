"""Reports how much of a topic's backlog limits the groups have used, for commands and metrics."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast.cluster.delivery.log.backlog import Backlog, read_backlogs
from holdfast.cluster.state import backlog_limits
from holdfast.storage import topics
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow
from holdfast.v1 import topics_pb2

#: ``limiting_backlogs`` reads at most this many partitions, because it blocks the broker while it reads.
_MAX_PARTITIONS = 4_000


def limiting_backlogs(reader: Reader, now_us: int) -> Iterator[tuple[str, topics_pb2.GroupBacklog]]:
    """Yield the topic and the use of each backlog limit whose group has members."""
    left = _MAX_PARTITIONS
    for topic in topics.scan(reader):
        if not topic.backlog:
            continue
        left -= topic.partitions * len(backlog_limits.from_stored(topic.backlog))
        if left < 0:
            return
        for each in describe_backlogs(reader, topic, now_us):
            if each.state == topics_pb2.BACKLOG_STATE_LIMITS:
                yield topic.name, each


def describe_backlogs(reader: Reader, topic: TopicRow, now_us: int) -> Iterator[topics_pb2.GroupBacklog]:
    """Yield how much of each limit of a topic is used.

    Args:
        now_us: the time along the log.

    Raises:
        DamagedRowError: a row that is needed is damaged.
    """
    for each in read_backlogs(reader, topic):
        lag_ms = max(0, max(now_us, each.newest_us) - each.oldest_us) // 1_000 if each.oldest_us else 0
        yield topics_pb2.GroupBacklog(
            group=each.limit.group,
            state=_state(each),
            records=each.records,
            lag_ms=lag_ms,
            used=each.limit.used(each.records, lag_ms),
        )


def _state(backlog: Backlog) -> topics_pb2.BacklogState:
    if not backlog.exists:
        return topics_pb2.BACKLOG_STATE_NO_GROUP
    if not backlog.reads:
        return topics_pb2.BACKLOG_STATE_NOT_READ
    return topics_pb2.BACKLOG_STATE_LIMITS if backlog.has_members else topics_pb2.BACKLOG_STATE_NO_MEMBERS

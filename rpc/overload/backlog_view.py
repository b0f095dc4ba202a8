"""Reports how much of a topic's backlog limits the groups have used, for commands and metrics."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from holdfast.cluster.delivery.log.backlog import Backlog, read_backlogs
from holdfast.storage import topics
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow
from holdfast.v1 import topics_pb2


def limiting_backlogs(reader: Reader, now_us: int) -> Iterator[tuple[str, topics_pb2.GroupBacklog]]:
    """Yield the topic and the use of each backlog limit whose group has members. Threads call this."""
    for topic in topics.scan(reader):
        if topic.backlog:
            for each in limiting(read_backlogs(reader, topic), now_us):
                yield topic.name, each


def limiting(backlogs: Iterable[Backlog], now_us: int) -> Iterator[topics_pb2.GroupBacklog]:
    """Yield the use of those limits that can refuse a publish."""
    return (_describe(it, now_us) for it in backlogs if _state(it) == topics_pb2.BACKLOG_STATE_LIMITS)


def describe_backlogs(reader: Reader, topic: TopicRow, now_us: int) -> Iterator[topics_pb2.GroupBacklog]:
    """Return how much of each limit of a topic is used.

    Args:
        now_us: the time along the log.

    Raises:
        DamagedRowError: a row that is needed is damaged.
    """
    return (_describe(each, now_us) for each in read_backlogs(reader, topic))


def _describe(backlog: Backlog, now_us: int) -> topics_pb2.GroupBacklog:
    lag_ms = max(0, max(now_us, backlog.newest_us) - backlog.oldest_us) // 1_000 if backlog.oldest_us else 0
    return topics_pb2.GroupBacklog(
        group=backlog.limit.group,
        state=_state(backlog),
        records=backlog.records,
        lag_ms=lag_ms,
        used=backlog.limit.used(backlog.records, lag_ms),
    )


def _state(backlog: Backlog) -> topics_pb2.BacklogState:
    if not backlog.exists:
        return topics_pb2.BACKLOG_STATE_NO_GROUP
    if not backlog.reads:
        return topics_pb2.BACKLOG_STATE_NOT_READ
    return topics_pb2.BACKLOG_STATE_LIMITS if backlog.has_members else topics_pb2.BACKLOG_STATE_NO_MEMBERS

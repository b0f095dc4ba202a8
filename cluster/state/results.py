"""Builds the protobuf messages for the results of operations."""

from __future__ import annotations

from typing import Any

from holdfast.cluster.state import backlog_limits
from holdfast.cluster.state.idempotency import RepeatedKeysError
from holdfast.errors import HoldfastError
from holdfast.settings.topics import TOPIC_LIMITS
from holdfast.storage.topics import TopicRow
from holdfast.v1 import errors_pb2, log_pb2, topics_pb2


def error_message(error: HoldfastError) -> errors_pb2.Error:
    """Convert an error to the message that results and streams carry."""
    return errors_pb2.Error(
        reason=error.reason,
        message=error.message,
        retriable=error.retriable,
        retry_after_ms=error.retry_after_ms,
        metadata=error.metadata,
    )


def error_result(error: HoldfastError) -> log_pb2.OpResult:
    repeats = error.repeats if isinstance(error, RepeatedKeysError) else ()
    return log_pb2.OpResult(error=error_message(error), marked=repeats)


def topic_message(row: TopicRow) -> topics_pb2.Topic:
    """Build a topic's message. The caller adds ``partition_info``."""
    values: dict[str, Any] = {each.field: getattr(row, each.field, None) or None for each in TOPIC_LIMITS}
    values["backlog"] = backlog_limits.to_messages(row.backlog)
    limits = topics_pb2.TopicLimits(**values)
    limits.MergeFromString(row.more_limits)
    return topics_pb2.Topic(
        name=row.name, id=row.id, partitions=row.partitions, limits=limits, created_at_us=row.created_at_us
    )

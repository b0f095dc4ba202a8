"""Checks a cluster's feature level before a field is sent that older brokers would silently ignore."""

from __future__ import annotations

import asyncio

from holdfast.client.model.times import Duration
from holdfast.client.transport.connection import Connection
from holdfast.client.transport.endpoint import GET_STATUS
from holdfast.errors import FailedPreconditionError
from holdfast.v1 import bus_pb2, cluster_pb2, routes_pb2, topics_pb2

#: The level of filters, exclusions, and members that are sent only their own topics.
GROUPS_LEVEL = 4
_ARCHIVE_LEVEL = 5
_FILTER_LETTERS_LEVEL = 5
_ROUTE_EXCLUSIONS_LEVEL = 5
#: A new cluster reaches its level within moments: so many looks, so many seconds apart, wait for that.
_LOOKS = 30
_PAUSE_S = 0.1


async def check_filter_level(
    connection: Connection, definition: bus_pb2.GroupDefinition, timeout: Duration | None
) -> None:
    """Check that every broker knows filters, exclusions and cuts, if a definition has one.

    Raises:
        FailedPreconditionError: the cluster's feature level is too low.
    """
    level = GROUPS_LEVEL
    if definition.dead_letter_filter_errors:
        feature, field, level = "dead letters of filters", "on_filter_error", _FILTER_LETTERS_LEVEL
    elif definition.where:
        feature, field = "filters of groups", "where"
    elif definition.exclude.patterns:
        feature, field = "exclusions of groups", "exclude"
    elif definition.start.HasField("cut"):
        feature, field = "cuts", "start"
    else:
        return
    await check_level(connection, feature, field, timeout, level)


async def check_topic_level(
    connection: Connection, limits: topics_pb2.TopicLimits, timeout: Duration | None
) -> None:
    """Check that every broker knows compaction and the archive, if a topic's limits ask for them.

    Raises:
        FailedPreconditionError: the cluster's feature level is too low.
    """
    if limits.compact_after_ms or limits.tombstone_ttl_ms:
        await check_level(connection, "compacted topics", "compact_after_ms", timeout)
    if limits.archive_after_ms:
        await check_level(connection, "archived topics", "archive_after_ms", timeout, _ARCHIVE_LEVEL)


async def check_route_level(
    connection: Connection, definition: routes_pb2.RouteDefinition, timeout: Duration | None
) -> None:
    """Check that every broker knows the exclusions of routes, if a definition has any.

    Raises:
        FailedPreconditionError: the cluster's feature level is too low.
    """
    if definition.exclude:
        await check_level(connection, "exclusions of routes", "exclude", timeout, _ROUTE_EXCLUSIONS_LEVEL)


async def check_level(
    connection: Connection,
    feature: str,
    field: str,
    timeout: Duration | None,
    needed: int = GROUPS_LEVEL,
) -> None:
    """Check that every broker knows a feature, which the error names in the plural.

    Raises:
        FailedPreconditionError: the cluster's feature level is too low.
    """
    level = await level_of(connection, timeout, needed)
    if level < needed:
        raise FailedPreconditionError(
            f"{feature} need feature level {needed}, and the cluster is at level {level}; "
            f"once every broker runs release 0.{needed} or later: holdfast cluster upgrade",
            metadata={"field": field, "level": str(level), "needed": str(needed)},
        )


async def level_of(
    connection: Connection, timeout: Duration | None = None, needed: int = GROUPS_LEVEL
) -> int:
    """Return the cluster's feature level, after a short wait if it may be about to reach ``needed``."""
    for _ in range(_LOOKS):
        status = await connection.call(GET_STATUS, cluster_pb2.GetStatusRequest(), timeout)
        if status.level >= needed or status.highest_level < needed:
            break
        await asyncio.sleep(_PAUSE_S)
    return max(status.level, 1)

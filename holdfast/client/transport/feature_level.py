"""Checks a cluster's feature level before a field is sent that older brokers would silently ignore."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from holdfast.client.model.times import Duration
from holdfast.client.transport.connection import Connection
from holdfast.common.feature_levels import APPEND_TIMES, CUTS, FILTERS, ROUTE_EXCLUSIONS, Feature
from holdfast.settings.groups import GROUP_SETTINGS
from holdfast.settings.setting import Setting
from holdfast.settings.topics import TOPIC_LIMITS
from holdfast.settings.wire import read_field
from holdfast.v1 import bus_pb2, cluster_pb2, routes_pb2, topics_pb2
from holdfast.v1.methods import Cluster

#: The client reads a low feature level up to this many times, because a new cluster soon raises its level.
_LOOKS = 30
_PAUSE_S = 0.1


async def check_filter_level(
    connection: Connection, definition: bus_pb2.GroupDefinition, timeout: Duration | None
) -> None:
    """Check that the cluster's feature level supports the settings in a group's definition."""
    cuts = [CUTS._replace(field="start")] if definition.start.HasField("cut") else []
    await check_level(connection, [*_features(GROUP_SETTINGS.values(), definition), *cuts], timeout)
    await check_position_level(connection, definition.start, timeout)


async def check_position_level(
    connection: Connection, position: bus_pb2.Position, timeout: Duration | None
) -> None:
    """Check that every broker knows append times as positions, if this position is one."""
    if position.HasField("append_time_us"):
        await check_level(connection, [APPEND_TIMES], timeout)


async def check_topic_level(
    connection: Connection, limits: topics_pb2.TopicLimits, timeout: Duration | None
) -> None:
    """Check that the cluster's feature level supports a topic's limits."""
    await check_level(connection, _features(TOPIC_LIMITS, limits), timeout)


async def check_route_level(
    connection: Connection, definition: routes_pb2.RouteDefinition, timeout: Duration | None
) -> None:
    """Check that every broker knows the exclusions of routes, if a definition has any."""
    if definition.exclude:
        await check_level(connection, [ROUTE_EXCLUSIONS], timeout)


async def check_level(connection: Connection, features: Iterable[Feature], timeout: Duration | None) -> None:
    """Check that every broker knows these features.

    Raises:
        FailedPreconditionError: the cluster's feature level is too low.
    """
    newest = max(features, key=lambda feature: feature.level, default=None)
    if newest is not None and (level := await level_of(connection, timeout, newest.level)) < newest.level:
        raise newest.refusal(level)


async def level_of(connection: Connection, timeout: Duration | None, needed: int) -> int:
    """Return the cluster's feature level, after a short wait if it may be about to reach ``needed``."""
    for _ in range(_LOOKS):
        status = await connection.call(Cluster.GetStatus, cluster_pb2.GetStatusRequest(), timeout)
        if status.level >= needed or status.highest_level < needed:
            break
        await asyncio.sleep(_PAUSE_S)
    return max(status.level, 1)


def _features(settings: Iterable[Setting], message: object) -> list[Feature]:
    """Return the features that a message uses, except those older than filters, which brokers check."""
    return [
        each.feature._replace(field=each.name)
        for each in settings
        if each.feature and each.feature.level >= FILTERS.level and read_field(message, each.field)
    ]

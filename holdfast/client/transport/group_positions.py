"""Sends and receives the positions of groups, which brokers before release 0.9 would ignore."""

from __future__ import annotations

import logging
from collections.abc import Iterable

from holdfast.client.model.times import Duration
from holdfast.client.transport.connection import Connection
from holdfast.common.group_position import GroupPosition, as_group_position
from holdfast.errors import FailedPreconditionError
from holdfast.v1 import cluster_pb2, groups_pb2
from holdfast.v1.methods import Cluster, Groups

logger = logging.getLogger(__name__)

#: Brokers that support this feature level know positions, at whatever level their cluster runs.
_SUPPORTED_LEVEL = 9


async def read_position(connection: Connection, group: str, timeout: Duration | None) -> GroupPosition:
    """Return a group's present position.

    Raises:
        FailedPreconditionError: the broker runs an earlier release.
    """
    request = groups_pb2.GetGroupRequest(name=group, with_position=True)
    answer = await connection.call(Groups.GetGroup, request, timeout)
    if not answer.position:
        raise _too_old()
    return GroupPosition.parse(answer.position)


async def position_field(connection: Connection, given: object, timeout: Duration | None) -> str:
    """Return the text for a request if an argument is a group's position, and otherwise an empty text.

    Raises:
        FailedPreconditionError: the broker runs an earlier release.
    """
    if (position := as_group_position(given)) is None:
        return ""
    status = await connection.call(Cluster.GetStatus, cluster_pb2.GetStatusRequest(), timeout)
    if status.highest_level < _SUPPORTED_LEVEL:
        raise _too_old()
    return str(position)


def log_warnings(group: str, warnings: Iterable[str]) -> None:
    """Log what the brokers have said about a position."""
    for warning in warnings:
        logger.warning("group %s: %s", group, warning)


def _too_old() -> FailedPreconditionError:
    return FailedPreconditionError(
        "a group's position needs brokers of release 0.9 or later; use offsets, a cut or a time",
        metadata={"field": "position"},
    )

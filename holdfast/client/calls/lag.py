"""Reads how far groups are behind."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import datetime

from holdfast.client.model.times import Duration, from_us
from holdfast.client.transport.connection import Connection
from holdfast.v1 import groups_pb2
from holdfast.v1.methods import Groups


@dataclass(frozen=True, slots=True)
class PartitionLag:
    """Says how far a group is behind in one partition.

    Attributes:
        records: the number of unsettled records. In an unread partition, the count begins at the group's
            start position.
        seconds: the age of the oldest unsettled record, or 0 if there is none.
        oldest_at: the append time of that record, or None.
        floor: the committed offset: everything below is settled.
        end: the offset the next record gets.
        retrying: records that wait for a retry, including the ``parked`` records.
    """

    group: str
    topic: str
    partition: int
    records: int
    seconds: float
    oldest_at: datetime | None
    floor: int
    end: int
    retrying: int
    parked: int


async def read_lags(
    connection: Connection, group: str, *, linearizable: bool, timeout: Duration | None
) -> AsyncIterator[PartitionLag]:
    """Yield the lags of one group or of all groups. ``timeout`` applies to each page.

    Raises:
        UnknownGroupError: no group has this name.
    """
    request = groups_pb2.GetLagRequest(group=group, linearizable=linearizable)
    while True:
        answer = await connection.call(Groups.GetLag, request, timeout)
        for lag in answer.lags:
            yield PartitionLag(
                lag.group,
                lag.topic,
                lag.partition,
                lag.records,
                lag.seconds,
                from_us(lag.oldest_append_us) if lag.records else None,
                lag.floor,
                lag.end,
                lag.retrying,
                lag.parked,
            )
        if not answer.next:
            return
        request.after = answer.next

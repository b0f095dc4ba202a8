"""What ``Client.diagnose_group`` says: whether more workers would help a group that is behind."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, TypeAlias

from holdfast.v1 import groups_pb2

Bottleneck: TypeAlias = Literal[
    "none",
    "no members",
    "workers",
    "partitions",
    "key",
    "tenant limit",
    "record",
    "resting",
    "delivery",
    "unknown",
]


@dataclass(frozen=True, slots=True)
class GroupDiagnosis:
    """What holds a group up, as its leader sees it at this moment.

    Attributes:
        bottleneck: only for "workers" and "no members" more workers help.

            * "none": no record waits.
            * "no members": nobody works.
            * "workers": all handlers are busy.
            * "partitions": ordered by partition, each that is behind has a member to itself.
            * "key": most records wait for others of the same key, ``name``.
            * "tenant limit": records wait because tenants such as ``name`` have what their limits allow.
            * "record": records wait for the one at ``place``, which failed, is parked or takes long.
            * "resting": members ask for no records: they are paused, or a breaker is open.
            * "delivery": records are on their way; if it stays so, brokers or the network are too slow.
            * "unknown": the broker is of a later release.
        lag: records that are not settled.
        waiting: those of them that no handler works on, also in the buffers of busy members.
        handlers: records that all members can work on at once; ``busy``: how many they do.
        records_per_second: settled over the last half minute or so; None: not known.
        seconds_per_record: how long a handler works on a record, on average; None: not known.
        name: the key or tenant that has most of the records that wait, cut after 64 bytes; None: no single
            one has.
        held_up: about how many records wait for ``name`` or ``place``.
        place: topic, partition and offset. Of "partitions" the partition that is furthest behind.
    """

    group: str
    bottleneck: Bottleneck
    lag: int
    waiting: int
    members: int
    handlers: int
    busy: int
    records_per_second: float | None
    seconds_per_record: float | None
    name: bytes | None
    held_up: int
    place: tuple[str, int, int] | None

    @property
    def more_workers_help(self) -> bool:
        """Whether the group would catch up sooner with more workers."""
        return self.bottleneck in ("workers", "no members")


_BOTTLENECKS: dict[int, Bottleneck] = {
    groups_pb2.BOTTLENECK_NONE: "none",
    groups_pb2.BOTTLENECK_NO_MEMBERS: "no members",
    groups_pb2.BOTTLENECK_WORKERS: "workers",
    groups_pb2.BOTTLENECK_PARTITIONS: "partitions",
    groups_pb2.BOTTLENECK_KEY: "key",
    groups_pb2.BOTTLENECK_TENANT_LIMIT: "tenant limit",
    groups_pb2.BOTTLENECK_RECORD: "record",
    groups_pb2.BOTTLENECK_RESTING: "resting",
    groups_pb2.BOTTLENECK_DELIVERY: "delivery",
}


def from_diagnosis(group: str, message: groups_pb2.Diagnosis) -> GroupDiagnosis:
    """Read a diagnosis as the wire has it."""
    place = message.place
    return GroupDiagnosis(
        group=group,
        bottleneck=_BOTTLENECKS.get(message.bottleneck, "unknown"),
        lag=message.lag,
        waiting=message.waiting,
        members=message.members,
        handlers=message.handlers,
        busy=message.busy,
        records_per_second=message.records_per_second or None,
        seconds_per_record=message.seconds_per_record or None,
        name=message.name if message.HasField("name") else None,
        held_up=message.held_up,
        place=(place.topic, place.partition, place.offset) if message.HasField("place") else None,
    )

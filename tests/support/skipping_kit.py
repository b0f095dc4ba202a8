"""Lists the kinds of groups, and shows which records a live group has sent or skipped."""

from __future__ import annotations

from holdfast.cluster.delivery.events import RecordsSkipped
from holdfast.v1 import bus_pb2

PARTITION, KEY, NONE = bus_pb2.ORDERING_PARTITION, bus_pb2.ORDERING_KEY, bus_pb2.ORDERING_NONE
SETTLED_BY_ACKS = {
    "partition": {"ordering": PARTITION},
    "key": {"ordering": KEY},
    "none": {"ordering": NONE},
    "tenants": {"ordering": KEY, "fair_by": "key"},
}
KINDS = SETTLED_BY_ACKS | {
    "at most once": {"semantics": bus_pb2.SEMANTICS_AT_MOST_ONCE},
    "exactly once": {"semantics": bus_pb2.SEMANTICS_EXACTLY_ONCE},
}


def offsets(client):
    return [place[2] for place in client.seen]


def skipped(world, reason):
    return sum(e.records for e in world.events if isinstance(e, RecordsSkipped) and e.reason == reason)

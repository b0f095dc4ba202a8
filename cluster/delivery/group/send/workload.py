"""Measures how busy the members of a group are."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.cluster.delivery.partition.keyed_flow import KeyedFlow
from holdfast.cluster.delivery.partition.leases import Holder


class Workload(NamedTuple):
    """Counts the records and handlers of a group's connected members.

    Attributes:
        in_flight: records that they have, those fetched ahead and those of transactions included.
        handlers: records that they can work on at once.
        busy: of these handlers, those that have a record.
    """

    in_flight: int = 0
    handlers: int = 0
    busy: int = 0


def workload_of(holders: Iterable[Holder], flows: Iterable[Flow], *, at_most_once: bool) -> Workload:
    """Sum up the records in flight and the handlers of these members.

    Args:
        at_most_once: records are settled when they are sent, so a member that has enough of them is known by
            its credits only.
    """
    # A key or an ordered partition has one call at a time, so only the records of that call keep handlers
    # busy. Count the others for each member, to subtract them from its records in flight below.
    behind = Counter[Holder]()
    for flow in flows:
        if isinstance(flow, KeyedFlow) and (shared := flow.key_queues.shared):
            holder_of = {queue_id: holder for holder, _, queue_id in list(flow.leases.held.values())}
            for queue_id, holder in holder_of.items():
                behind[holder.lender or holder] += shared.get(queue_id, 0)
        elif flow.is_serial:
            held = Counter[Holder]()
            for lease in flow.leases.copy(flow.max_unacked):
                held[lease.holder.lender or lease.holder] += lease.end - lease.first
            for holder, records in held.items():
                batch = holder.concurrency // holder.share.calls
                behind[holder] += max(records - batch, 0)
    in_flight = handlers = busy = 0
    for holder in holders:
        # Skip callers of Receive that neither hold nor want records.
        if holder.settles_whole and not holder.in_flight and holder.credits <= 0:
            continue
        in_flight += holder.in_flight
        handlers += holder.concurrency
        if at_most_once:
            busy += holder.concurrency if holder.credits <= 0 else 0
        else:
            busy += min(max(holder.in_flight - behind[holder], 0), holder.concurrency)
    return Workload(in_flight, handlers, busy)

"""Planted bugs of brokers that have too much to do."""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.proposals import ProposalQueue
from holdfast.cluster.raft.shipping import Shipper


def _unbounded_queue() -> AbstractContextManager[None]:
    stock = ProposalQueue.__init__

    def begin(self: ProposalQueue, max_count: int, max_bytes: int) -> None:
        stock(self, sys.maxsize, sys.maxsize)

    return replaced(ProposalQueue, "__init__", begin)


def _heartbeat_behind_entries() -> AbstractContextManager[None]:
    """A heartbeat waits in line: until the follower has confirmed the entries before it."""
    stock = Shipper.send_heartbeat

    def send_heartbeat(self: Shipper, follower: Follower, *rest: int) -> None:
        if follower.inflight:
            return
        stock(self, follower, *rest)

    return replaced(Shipper, "send_heartbeat", send_heartbeat)


PLANTED = (
    Planted("unbounded_queue", "brokers take operations without a bound", _unbounded_queue),
    Planted("heartbeat_behind_entries", "a heartbeat waits behind client traffic", _heartbeat_behind_entries),
)

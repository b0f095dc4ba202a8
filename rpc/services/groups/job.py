"""Starts a leader's groups at its election."""

from __future__ import annotations

import math

from holdfast.rpc.runtime.leader_jobs import Job


class StartingGroups(Job):
    """Makes a new leader remove the members that do not return, even if nobody calls it."""

    name = "starting the groups"

    async def run_once(self) -> float:
        node = self.node
        if node.groups.current is None:
            # Catch up first, because the groups must see the member rows that earlier leaders have written.
            await node.bridge.barrier(node.delivery.call_timeout)
            node.groups.host()
        return math.inf

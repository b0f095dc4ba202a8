"""Takes brokers and disks away for longer than the storm lasts, and returns those that a majority needs."""

from __future__ import annotations

import random
from collections.abc import Callable

from holdfast.chaos.sim.checks.census import Census
from holdfast.chaos.sim.cluster import SimCluster, SimNode
from holdfast.chaos.sim.plans.fault import Fault
from holdfast.v1 import peer_pb2

#: Seconds from the first frame of a change to the loss: before the answers, after them, or after a batch.
_LOSS_DELAYS = (0.001, 0.003, 0.015)


class Outages:
    """Keeps track of dead brokers and missing volumes."""

    def __init__(self, cluster: SimCluster, census: Census, note: Callable[[str, str], None]) -> None:
        self._cluster = cluster
        self._census = census
        self._note = note

    @property
    def dead(self) -> list[str]:
        """Return the brokers that cannot be started."""
        return [node.node_id for node in self._cluster.nodes.values() if node.dead]

    def kill(self, node: SimNode) -> None:
        """Crash a broker, and keep it down if the others are a majority."""
        self._cluster.crash(node.node_id)
        node.dead = node.dead or self._census.has_majority(without=[*self.dead, node.node_id])

    def revive(self) -> None:
        """Start the dead brokers again."""
        for node_id in self.dead:
            self._note("operator", f"{node_id} is repaired")
            self._cluster.nodes[node_id].dead = False
            self._cluster.start(node_id)

    def restore_majority(self) -> None:
        """Bring back dead brokers, and then missing volumes, if the voters have no majority without them."""
        if self._census.has_majority(without=self.dead):
            return
        self.revive()
        for configuration in self._census.in_force():
            for member in configuration.members:
                node = self._cluster.nodes[member.node_id]
                directory = member.directory
                if not directory and node.wiped:
                    # At the first feature level, the log names no directories.
                    directory = next(reversed(node.old_disks), b"")
                if member.votes and directory in node.old_disks and not self._census.has_majority():
                    self._note("operator", f"{node.node_id} gets its volume back")
                    self._cluster.mount(node.node_id, directory)
                    self._cluster.start(node.node_id)


class Interruption:
    """Waits for a change of the voters, lets only some brokers hear of it, and then calls ``strike``.

    With an ``amount`` of one half or more, the fault waits for a change that removes a voter.
    """

    def __init__(self, cluster: SimCluster, census: Census, fault: Fault, strike: Callable[[], None]) -> None:
        self._cluster = cluster
        self._census = census
        self._strike = strike
        self._removals_only = fault.amount >= 0.5
        # The fault alone decides the details, so they stay the same while a plan is shrunk.
        self._rng = random.Random(f"interruption/{fault.amount}")
        self._leader = ""
        self._hearers: frozenset[str] = frozenset()

    def arm(self) -> None:
        """Begin to watch the frames between the brokers."""
        self._cluster.network.taps.append(self._filter)

    def _filter(self, sender: str, receiver: str, frame: peer_pb2.PeerFrame) -> peer_pb2.PeerFrame | None:
        if not self._leader and frame.append.entries:
            self._look_at(self._cluster.nodes[sender])
        return None if sender == self._leader and receiver not in self._hearers else frame

    def _look_at(self, leader: SimNode) -> None:
        old, new = self._census.committed.voters, self._census.counts(leader).voters
        changed = old - new if self._removals_only else old ^ new
        if changed and leader is self._cluster.leader():
            self._leader = leader.node_id
            self._hearers = self._rng.choice((changed, old & new, old | new))
            world = self._cluster.world
            world.at(world.now + self._rng.choice(_LOSS_DELAYS), self._end)

    def _end(self) -> None:
        self._cluster.network.taps.remove(self._filter)
        self._strike()

"""What load must not do to a broker: fill it beyond its bounds, or keep its heartbeats back."""

from __future__ import annotations

from holdfast.chaos.checker.history import Violation
from holdfast.chaos.sim.checks.promises import violation
from holdfast.chaos.sim.cluster import SimCluster, SimNode
from holdfast.v1 import peer_pb2


class LoadWatch:
    """Looks at a node after each of its turns."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self.violations: list[Violation] = []
        #: Node -> its time that was spent on its disk, all in all, up to when, and the term it leads.
        self._busy: dict[str, float] = {}
        self._until: dict[str, float] = {}
        self._leads: dict[str, int] = {}
        #: Leader, follower -> when it was sent something last, and the leader's time on its disk by then.
        self._sent: dict[tuple[str, str], tuple[float, float]] = {}
        cluster.network.taps.append(self._frame)

    def turned(self, node: SimNode) -> None:
        """The node's engine has turned."""
        name, now = node.node_id, self._cluster.world.now
        if node.engine is None:
            self._leads.pop(name, None)
            return
        since = max(now, self._until.get(name, 0.0))
        if node.busy_until > since:
            self._busy[name] = self._busy.get(name, 0.0) + node.busy_until - since
            self._until[name] = node.busy_until
        self._check_queue(node)
        if node.engine.core.leading:
            self._check_silence(node)
        else:
            self._leads.pop(name, None)

    def _frame(self, sender: str, receiver: str, frame: peer_pb2.PeerFrame) -> peer_pb2.PeerFrame:
        self._note(sender, receiver)
        return frame

    def _note(self, sender: str, receiver: str) -> None:
        self._sent[sender, receiver] = self._cluster.world.now, self._busy.get(sender, 0.0)

    def _check_queue(self, node: SimNode) -> None:
        assert node.engine is not None
        queue, settings = node.engine._requests.queue, self._cluster.settings
        # An eighth more is for what is no publish; a single operation may be larger than all there is.
        most = settings.max_proposal_bytes + (settings.max_proposal_bytes >> 3)
        if queue.outstanding > 1 and queue._bytes > most:
            self._violate(
                "queue-bounded",
                f"{queue._bytes} bytes of {queue.outstanding} operations wait in {node.node_id}, not {most}",
            )

    def _check_silence(self, node: SimNode) -> None:
        """A leader sends each follower that it reaches something in time, unless its own disk holds it up."""
        assert node.engine is not None
        network, core, leader = self._cluster.network, node.engine.core, node.node_id
        known, self._leads[leader] = self._leads.get(leader), core.term
        for follower in core.followers.values():
            place = (leader, follower.node_id)
            reached = follower.connected and follower.fed and network.passes(*place) and not network.troubled
            if known != core.term or not reached or place not in self._sent:
                self._note(*place)
                continue
            at, busy = self._sent[place]
            silent = self._cluster.world.now - at - (self._busy.get(leader, 0.0) - busy)
            if silent > self._cluster.settings.election_min:
                self._note(*place)
                self._violate(
                    "leader-silent",
                    f"{leader} leads, and has sent {follower.node_id} nothing for {silent:.2f} s",
                )

    def _violate(self, promise: str, detail: str) -> None:
        if len(self.violations) < 10:
            self.violations.append(violation(promise, detail, self._cluster.world.now))

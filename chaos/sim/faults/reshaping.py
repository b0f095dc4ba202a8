"""Carries out the changes of a plan: an operator asks for other members, brokers are upgraded."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from holdfast.chaos.sim.checks.census import Census
from holdfast.chaos.sim.cluster import SimCluster, SimNode
from holdfast.chaos.sim.environment.network import address_of, peer_address_of
from holdfast.chaos.sim.plans.changes import CHANGES
from holdfast.chaos.sim.plans.fault import Fault
from holdfast.chaos.sim.services import Front
from holdfast.client.client import Client
from holdfast.client.options import ClientOptions
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.common.feature_levels import LOWEST_SERVED
from holdfast.errors import HoldfastError

#: How long the operator waits for a change, seconds.
_PATIENCE_S = 6.0
#: How often it is looked whether two new brokers have come, seconds.
_LOOK_S = 0.004

Undo = Callable[[], None]


class Rebalance:
    """What is asked for by ``CHANGES``.

    Args:
        note: the timeline.
        spoilt: whether a node has damaged rows, so that its copies count for nothing.
        former: the newest feature level of the release to which a broker may step back.
    """

    #: Of the operator's program.
    name = "shaper"

    def __init__(
        self,
        front: Front,
        census: Census,
        note: Callable[[str, str], None],
        spoilt: Callable[[], bool],
        former: int,
    ) -> None:
        self._front = front
        self._cluster: SimCluster = front.cluster
        self._census = census
        self._note = note
        self._spoilt = spoilt
        self._former = former
        self._process = front.process(self.name)
        self._asked = 0
        self._upgraded = False
        #: Whom somebody has asked to remove, or to replace, and has not been answered.
        self._leaving: list[str] = []
        self._begin: dict[str, Callable[[Fault, SimNode], Undo | None]] = {
            kind: getattr(self, f"_{kind}") for kind in CHANGES
        }

    @property
    def done(self) -> bool:
        """Everything that was asked for has come about, or was given up."""
        return self._asked == 0

    def begin(self, fault: Fault, node: SimNode) -> Undo | None:
        """Begin a change; gives what ends it, or None when there is nothing to change."""
        return self._begin[fault.kind](fault, node)

    def finish_upgrade(self) -> None:
        """Give every broker today's release, for good."""
        self._upgraded = True
        for node in self._cluster.nodes.values():
            if self._is_old(node):
                self._cluster.install(node.node_id, LATEST)

    # -- members ----------------------------------------------------------------------------

    def _add(self, fault: Fault, node: SimNode) -> Undo | None:
        spare = self._spare(node)
        if spare is None:
            return None
        self._join(spare, "")
        return _nothing

    def _remove(self, fault: Fault, node: SimNode) -> Undo | None:
        if not self._may_go(node):
            return None
        self._ask(
            f"remove {node.node_id}",
            lambda bus: bus.remove_broker(node.node_id, timeout=_PATIENCE_S),
            leaving=node.node_id,
        )
        return _nothing

    def _replace(self, fault: Fault, node: SimNode) -> Undo | None:
        other = self._cluster.nodes[fault.other]
        spare = self._spare(other if other is not node else node)
        if spare is None or not self._may_go(node, successors=1):
            return None
        if fault.amount < 0.5:
            # It is dead, and nobody starts it again before all is calm.
            self._cluster.crash(node.node_id)
        self._join(spare, node.node_id)
        return _nothing

    def _lead(self, fault: Fault, node: SimNode) -> Undo | None:
        wanted = "" if fault.amount < 0.3 else node.node_id
        self._ask(
            f"lead {wanted or 'anybody'}", lambda bus: bus.transfer_leadership(wanted, timeout=_PATIENCE_S)
        )
        return _nothing

    def _grow_apart(self, fault: Fault, node: SimNode) -> Undo | None:
        """Two are added. When they vote, or are about to, the leader reaches them and nobody else."""
        cluster = self._cluster
        spares = [each for each in cluster.nodes.values() if self._waits(each)][:2]
        if len(spares) < 2:
            return None
        for spare in spares:
            self._join(spare, "")
        added = {spare.node_id for spare in spares}
        until = cluster.world.now + fault.span + _PATIENCE_S
        over = False

        def look() -> None:
            leader = cluster.leader()
            if over or cluster.world.now > until:
                return
            if leader is not None and leader.node_id not in added and self._has_come(leader, added, fault):
                side = [leader.node_id, *sorted(added)]
                rest = [each for each in cluster.ids if each not in side]
                cluster.network.partition(side, rest, notice_after=None)
                self._note("grow_apart", f"{' '.join(side)} and {' '.join(rest)} are apart")
                cluster.world.at(cluster.world.now + 1.0 + fault.span, cluster.network.heal_all)
                return
            cluster.world.at(cluster.world.now + _LOOK_S, look)

        def undo() -> None:
            nonlocal over
            over = True

        look()
        return undo

    def _has_come(self, leader: SimNode, added: set[str], fault: Fault) -> bool:
        present = self._census.counts(leader)
        if not all(node_id in present for node_id in added):
            return False
        # Before the first of them votes, or between the first and the second.
        return fault.amount < 0.5 or bool(added & present.voters)

    def _join(self, spare: SimNode, replaces: str) -> None:
        node_id = spare.node_id
        self._ask(
            f"add {node_id}" + (f" for {replaces}" if replaces else ""),
            lambda bus: bus.add_broker(
                node_id,
                client=address_of(node_id),
                peer=peer_address_of(node_id),
                replaces=replaces,
                timeout=_PATIENCE_S,
            ),
            leaving=replaces,
        )

    def _spare(self, wanted: SimNode) -> SimNode | None:
        """A broker that waits to be added: the wanted one if it can be, else another."""
        spares = [node for node in self._cluster.nodes.values() if self._waits(node)]
        spare = wanted if wanted in spares else next(iter(spares), None)
        if spare is not None and (spare.engine is None or spare.configuration is not None):
            # It was a member once, or its process is down.
            self._cluster.renew(spare.node_id)
        return spare

    def _waits(self, node: SimNode) -> bool:
        """Whether a node is no member, nor about to be one by any log."""
        known = [self._census.committed, *(each.configuration for each in self._cluster.nodes.values())]
        return not any(node.node_id in configuration for configuration in known if configuration is not None)

    def _may_go(self, node: SimNode, successors: int = 0) -> bool:
        """Tell whether enough voters remain without a node. It takes three to replace a damaged disk."""
        present = self._cluster.configuration
        # The brokers that are up may have outdated members, or none at all.
        left = (present.voters & self._census.committed.voters) - {node.node_id, *self._leaving}
        left -= {member.replaces for member in present.members}
        return node.node_id in present and len(left) >= (3 - successors if self._spoilt() else 1)

    # -- releases -----------------------------------------------------------------------------

    def _upgrade(self, fault: Fault, node: SimNode) -> Undo | None:
        if not self._is_old(node):
            return None
        if node.max_level < LOWEST_SERVED:
            self._upgrade_all_at_once(node)
        else:
            self._install(fault, node, LATEST)
        return _nothing

    def _upgrade_all_at_once(self, first: SimNode) -> None:
        """Stop all brokers, because today's release never runs beside those of unserved levels.

        Only ``first`` gets today's release. The others get the former one, and are upgraded later.
        """
        cluster = self._cluster
        for node_id in cluster.ids:
            cluster.crash(node_id)
        for node_id in cluster.ids:
            cluster.install(node_id, LATEST if node_id == first.node_id else self._former)

    def _step_back(self, fault: Fault, node: SimNode) -> Undo | None:
        followed = FIRST if node.configuration is None else node.configuration.level
        if node.max_level != LATEST or node.node_id in self._cluster.spares or followed > self._former:
            return None
        self._install(fault, node, self._former)
        return _nothing

    def _is_old(self, node: SimNode) -> bool:
        return 0 < node.max_level < LATEST

    def _install(self, fault: Fault, node: SimNode, level: int) -> None:
        if fault.amount < 0.5 and node.engine is not None:
            # In good order: a leader lets another one lead first.
            node.engine.core.transfer_leadership()
            self._cluster.world.at(
                self._cluster.world.now + 0.05,
                lambda: self._cluster.install(node.node_id, LATEST if self._upgraded else level),
            )
        else:
            self._cluster.install(node.node_id, level)

    # -- the operator -------------------------------------------------------------------------

    def _ask(self, what: str, change: Callable[[Client], Awaitable[object]], leaving: str = "") -> None:
        """Have it done through any broker, as ``holdfast cluster`` does."""
        self._asked += 1
        self._leaving.append(leaving)

        async def work() -> None:
            try:
                options = ClientOptions(trace_context=False, timeout=_PATIENCE_S, connect_timeout=_PATIENCE_S)
                async with self._process.client(options) as bus:
                    await change(bus)
            except HoldfastError as error:
                self._note("operator", f"{what}: {type(error).__name__}: {error.message}")
            else:
                self._note("operator", f"{what}: done")
            finally:
                self._asked -= 1
                self._leaving.remove(leaving)

        self._process.loop.create_task(work())


def _nothing() -> None:
    """There is nothing to undo."""

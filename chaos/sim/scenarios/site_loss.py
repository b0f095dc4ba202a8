"""A scenario in which the active site is lost, a standby is promoted, and the old site returns."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast.chaos.restored_clients import RestoredClients
from holdfast.chaos.sim.cluster import SimNode
from holdfast.chaos.sim.environment.network import address_of, peer_address_of
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import Sabotage
from holdfast.chaos.sim.scenarios.restores import CLIENT_OPTIONS, Restores
from holdfast.cluster import promotion
from holdfast.storage import journal


class SiteLoss(Restores):
    """Runs the plan's nodes in site east, and its spares as standbys in site west."""

    def __init__(self, plan: Plan, sabotage: Sabotage) -> None:
        super().__init__(plan, sabotage)
        self.east, self.west = self.cluster.ids[: plan.nodes], self.cluster.ids[plan.nodes :]
        for node_id, node in self.cluster.nodes.items():
            node.site = "east" if node_id in self.east else "west"
        #: The entries that each site has applied, by log index.
        self._applied: dict[str, dict[int, bytes]] = {"east": {}, "west": {}}
        #: The entries that the promoted standby has applied only in memory, and must therefore apply again.
        self._to_apply_again: set[tuple[str, int]] = set()

    def execute(self) -> None:
        """Lose the site under running clients, promote the standby with the longest log, and judge."""
        cluster, rng = self.cluster, self.cluster.world.stream("site-loss")
        clients = RestoredClients(cluster.world.stream("restored-clients"), slow=3.0)
        self.found()
        given = [address_of(node_id) for node_id in self.east]
        self._operate(given, clients.create_topics)
        for name in clients.publishers | clients.readers:
            process = self.front.process(name)
            process.loop.create_task(clients.run(name, process.client(CLIENT_OPTIONS, endpoints=given)))
        cluster.run_until(lambda: clients.at_work, 20.0)
        for node_id in rng.sample(self.west, len(self.west)):
            self.cut_off([node_id])
            cluster.run_for(rng.choice((0.0, 0.02, 0.3)))
        for node_id in self.east:
            cluster.crash(node_id)
        cluster.run_for(rng.choice((0.05, 1.0)))
        clients.old_cluster_gone = True
        chosen = max(self.west, key=self.last_index)
        had = self.last_index(chosen)
        self.promote(chosen)
        cluster.run_for(rng.choice((0.0, 0.01, 0.6)))
        cluster.restart(rng.choice(self.west))
        # The old site may serve a client that has not met the promoted site, until the old site is fenced.
        cluster.run_until(lambda: len(clients.acked) > 20 and clients.have_moved, 60.0)
        # The old site may elect a leader at the clients' addresses before it meets the promoted one.
        for node_id in self.east:
            cluster.start(node_id)
        cluster.run_for(rng.choice((0.0, 2.0)))
        cluster.network.heal(rng.choice(self.east), chosen)
        cluster.run_for(1.0)
        cluster.restart(rng.choice(self.east))
        self._check_sites(had)
        for promise, detail in self._operate([address_of(chosen)], clients.judge):
            self.violate(promise, detail)

    def found(self) -> None:
        """Start both sites, and wait until the standbys have the log."""
        cluster = self.cluster
        for node_id in cluster.ids:
            cluster.start(node_id)
        cluster.run_until(lambda: cluster.configuration.active_site == "east", 20.0)
        standbys = {node_id: (address_of(node_id), peer_address_of(node_id)) for node_id in self.west}
        self._operate([address_of(self.east[0])], lambda bus: bus.add_brokers(standbys))
        cluster.settle()

    def cut_off(self, standbys: Iterable[str]) -> None:
        """Cut the links between these standbys and site east."""
        for standby in standbys:
            for node_id in self.east:
                self.cluster.network.cut(standby, node_id)

    def last_index(self, node_id: str) -> int:
        """Return the end of the log on a node's disk."""
        return journal.read_meta(self.cluster.nodes[node_id].store.durable_view()).last_index

    def promote(self, node_id: str) -> None:
        """Kill a standby, do what ``holdfast recover --promote`` does, and start the node."""
        self.timeline.note("promote", node_id)
        self.cluster.crash(node_id)
        store, rng = self.cluster.nodes[node_id].store, self.cluster.world.rng
        store.power = "on"
        writer = store.writer()
        stored = journal.read_meta(writer).applied_index
        self._to_apply_again = {(node_id, index) for index in self._applied["west"] if index > stored}
        promotion.promote(writer, promotion.plan(writer, node_id), rng.randbytes(16), rng.randbytes(16))
        store.commit()
        self.cluster.start(node_id)

    def fenced(self) -> list[str]:
        """Return the running nodes that are fenced and do not lead."""
        cores = [node.engine.core for node in self.cluster.nodes.values() if node.engine]
        return [core.node_id for core in cores if core.succession.fence and not core.leading]

    def applying(self, node: SimNode, index: int, entry: bytes) -> None:
        """Check that the nodes of one site apply the same entries."""
        self._to_apply_again.discard((node.node_id, index))
        if self._applied[node.site].setdefault(index, entry) != entry:
            self.violate("promotion-loses-more", f"{node.node_id} applies another entry at {index}")

    def _check_sites(self, had: int) -> None:
        cluster, east, west = self.cluster, self._applied["east"], self._applied["west"]
        if not cluster.run_until(lambda: self.fenced() == self.east):
            self.violate("old-site-returns", f"the fenced nodes are {self.fenced()}, not {self.east}")
        end = max(map(self.last_index, self.west))
        if not cluster.run_until(lambda: min(map(self.last_index, self.west)) >= end):
            self.violate("promotion-loses-more", "a standby does not follow the promoted one")
        if dropped := sorted(index for _, index in self._to_apply_again):
            self.violate("promotion-loses-more", f"standbys had applied {dropped[:5]}, which are now lost")
        # The standbys may have got the first entries as a snapshot.
        first = min(west)
        if lost := [index for index in east if first <= index <= had and west.get(index) != east[index]]:
            self.violate("promotion-loses-more", f"the standby had the log up to {had}, but lost {lost[:5]}")

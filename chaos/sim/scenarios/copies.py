"""A scenario in which copies of one, two or all disks start beside the running cluster and its readers."""

from __future__ import annotations

from functools import partial

from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.environment.network import address_of, peer_address_of
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import Sabotage
from holdfast.chaos.sim.scenarios.restores import CLIENT_OPTIONS, Restores
from holdfast.client.client import Client
from holdfast.client.model.types import Record
from holdfast.cluster.configuration import Configuration, Member
from holdfast.cluster.ports import PeerRefused
from holdfast.cluster.state.machine import StateMachine
from holdfast.rpc.services.consume.replay import ReplayService

_TOPIC = "orders"
_STEP_S = 0.25
_STEPS = 40
#: A restart of the original withdraws the report of its copy, which returns after two more handshakes.
_CALM_STEPS = 4
#: A following replay leaves a failed broker within this time.
_LEAVE_S = 5.0


def members_at(node_ids: list[str], moved: list[str], prefix: str = "copy-") -> Configuration:
    """Return a setting ``members`` that gives new addresses to the brokers in ``moved``."""
    hosts = {node_id: prefix + node_id if node_id in moved else node_id for node_id in node_ids}
    return Configuration(
        tuple(Member(node_id, address_of(host), peer_address_of(host)) for node_id, host in hosts.items())
    )


class Copies(Restores):
    """Draws from the seed which disks are copied, and which addresses the settings of the copies change.

    The copies have a network of their own. Only their handshakes reach production, at the addresses that
    their engines want to dial, and the run has failed as soon as production admits one.
    """

    def __init__(self, plan: Plan, sabotage: Sabotage) -> None:
        super().__init__(plan, sabotage)
        cluster = self.cluster
        self._rng = rng = cluster.world.stream("copies")
        self._copied = rng.sample(cluster.ids, rng.choice((1, 2, len(cluster.ids))))
        self._edited = rng.choice(("all", "own", "own", "none"))
        self._staging = SimCluster(
            len(cluster.ids), seed=plan.seed + 1, settings=cluster.settings, machine=StateMachine, start=False
        )
        self._staging.alarms = cluster.alarms
        self._acked: list[bytes] = []

    def execute(self) -> None:
        """Copy disks, run both sides while production has short faults, and judge."""
        cluster = self.cluster
        self.found()
        cluster.run_until(lambda: len(cluster.configuration.voters) == len(cluster.ids))
        self._operate(self.front.endpoints, lambda bus: bus.create_topic(_TOPIC))
        readers: dict[str, list[bytes]] = {"reader-0": [], "reader-1": []}
        for name, values in readers.items():
            process = self.front.process(name)
            process.loop.create_task(_follow(process.client(CLIENT_OPTIONS), values))
        self._operate(self.front.endpoints, self._publish)
        cluster.settle()
        self._start_copies()
        for step in range(_STEPS + _CALM_STEPS):
            self._staging.run_for(_STEP_S)
            self._dial_production()
            if self.violations:
                return
            cluster.run_for(_STEP_S)
            if step % 8 == 0 and step < _STEPS:
                self._operate(self.front.endpoints, self._publish)
                self._disturb()
        self._check_reports()
        if not cluster.run_until(lambda: all(each == self._acked for each in readers.values()), 30.0):
            self.violate("copy-displaces", "a reader has not read exactly what production acknowledged")
        else:
            self._fail_a_readers_broker(list(readers.values()))

    def _fail_a_readers_broker(self, readers: list[list[bytes]]) -> None:
        """Cut off or freeze a broker that serves a replay, and check that the readers get the next record."""
        cluster, processes = self.cluster, self.front.processes
        victim = self._rng.choice(
            [each for each in processes if processes[each].services[ReplayService].active]
        )
        others = [each for each in cluster.ids if each != victim]
        kind = self._rng.choice(("isolate", "freeze"))
        self.timeline.note(kind, victim)
        if kind == "isolate":
            cluster.network.partition([victim], others)
        else:
            cluster.pause(victim)
            self.front.pause(victim)
        deadline = cluster.world.now + _LEAVE_S
        self._operate([address_of(each) for each in others], self._publish)
        # The publish itself may have waited for an election.
        left = max(deadline - cluster.world.now, _STEP_S)
        if not cluster.run_until(lambda: all(each == self._acked for each in readers), left):
            self.violate("replay-silent", f"a reader lacks a record, {_LEAVE_S:g} s after: {kind} {victim}")
        # The last checks compare all brokers, so the victim must catch up.
        if kind == "isolate":
            cluster.network.heal_all()
        else:
            cluster.resume(victim)
            self.front.resume(victim)
        cluster.settle()

    def _start_copies(self) -> None:
        ids, staging = self.cluster.ids, self._staging
        staging.world.now = self.cluster.world.now
        if self._edited != "all":
            staging.network.partition(*([node_id] for node_id in ids))
        for node_id in self._copied:
            self.timeline.note("copy", f"{node_id}, new addresses: {self._edited}")
            copy = staging.nodes[node_id]
            self.cluster.nodes[node_id].store.copy_to(copy.store)
            copy.named = members_at(ids, {"all": ids, "own": [node_id], "none": []}[self._edited])
            # A copy that has started more often than its original looks like the newer of the two.
            for _ in range(self._rng.randint(1, 3)):
                staging.restart(node_id)

    def _disturb(self) -> None:
        """Restart a broker, break a link or freeze a broker for a moment."""
        cluster = self.cluster
        one, other = self._rng.sample(cluster.ids, 2)
        # A copy at the original's own address is told from it only by the open link.
        kind = self._rng.choice(("pause",) if self._edited == "none" else ("pause", "restart", "cut"))
        self.timeline.note(kind, one)
        if kind == "pause":
            cluster.pause(one)
            end = partial(cluster.resume, one)
        elif kind == "cut":
            cluster.network.cut(one, other, notice_after=0.0)
            end = partial(cluster.network.heal, one, other)
        else:
            cluster.crash(one)
            end = partial(self._start, one)
        cluster.world.at(cluster.world.now + self._rng.uniform(0.1, 1.5), end)

    def _start(self, node_id: str) -> None:
        self.cluster.start(node_id)

    def _dial_production(self) -> None:
        for name in self._copied:
            copy = self._staging.nodes[name].transport
            if copy is None:
                continue  # The copy has exited, because a peer found its directory outdated.
            for node_id, address in copy.peers.items():
                if node_id == name or address != peer_address_of(node_id):
                    continue
                if self._edited == "all":
                    self.violate("copy-dials", f"the copy of {name} dials {address}")
                node = self.cluster.nodes[node_id]
                if node.engine is None or node.paused:
                    continue
                # The two networks number their processes alike, so the copy's number is shifted.
                refusal = node.engine.core.greeting.refusal(
                    self._staging.network.hello(name), copy.boot_id + (1 << 32)
                )
                if refusal is None:
                    self.violate("copy-displaces", f"{node_id} admits a copy of {name}, which is running")
                else:
                    hello = self.cluster.network.hello(node_id)
                    copy.push(PeerRefused(node_id, refusal.reason, refusal.message, hello))

    def _check_reports(self) -> None:
        engines = [node.engine for node in self.cluster.nodes.values() if node.engine is not None]
        reported = {name for engine in engines for name, _ in engine.status().refused_copies}
        if reported != (set() if self._edited == "all" else set(self._copied)):
            self.violate("copy-unreported", f"copies of {self._copied} run; reported are {sorted(reported)}")

    async def _publish(self, bus: Client) -> None:
        value = b"%d" % len(self._acked)
        await bus.publish(_TOPIC, value)
        self._acked.append(value)


async def _follow(bus: Client, values: list[bytes]) -> None:
    async with bus:
        async for record in bus.replay(_TOPIC, follow=True, timeout=240.0):
            if isinstance(record, Record):
                values.append(record.value)

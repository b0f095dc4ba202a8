"""A scenario in which one broker stores a record twice, as a bug in a rule would make it do."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from holdfast.chaos.sim.checks.alarms import VERDICT_HEARTBEATS
from holdfast.chaos.sim.checks.replicas import differing_rows
from holdfast.chaos.sim.cluster import SimNode
from holdfast.chaos.sim.environment.network import address_of
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import Sabotage
from holdfast.chaos.sim.scenarios.restores import CLIENT_OPTIONS
from holdfast.chaos.sim.scenarios.site_loss import SiteLoss
from holdfast.client.client import Client
from holdfast.client.model.types import Record
from holdfast.client.options import ClientOptions
from holdfast.cluster import events
from holdfast.cluster.results import Role
from holdfast.cluster.state.machine import StateMachine
from holdfast.errors import HoldfastError
from holdfast.storage.damage import DivergedError
from holdfast.storage.port import Table

_TOPIC, _GROUP = "events", "readers"
#: The broker applies an entry twice if one of its records begins with these bytes.
_MARK = b"applied twice "
_VICTIMS = ("leader", "leader", "follower", "follower", "standby")
_PUBLISH_INTERVAL_S = 0.1
#: The promise adds the network's round trips to its heartbeats.
_ROUND_TRIPS_S = 0.02
#: A supervisor starts a broker that has exited after so many seconds.
_SUPERVISOR_S = 0.5
#: No step without a promised time may take longer than this, in seconds.
_PATIENCE_S = 30.0
_IMPATIENT = ClientOptions(trace_context=False, timeout=0.3, connect_timeout=0.3)


class Diverged(SiteLoss):
    """Lets one broker of two sites diverge under a publisher and a group, and follows the printed cure."""

    def __init__(self, plan: Plan, sabotage: Sabotage) -> None:
        super().__init__(plan, sabotage)
        self._rng = rng = self.cluster.world.stream("diverged")
        self._role = rng.choice(_VICTIMS)
        #: The broker may lose power between the entry and the verdict.
        self._loses_power = rng.random() < 0.25
        #: This broker has the bug, until it gets an empty directory.
        self._victim: SimNode | None = None
        #: The entry that the broker has applied twice, and when each node has first applied each entry.
        self._odd_index = 0
        self._applied_at: dict[tuple[str, int], float] = {}
        self._verdict_at: float | None = None
        #: The broker has led with its wrong state, so its offsets and its groups' progress may be wrong.
        self._has_misled = False
        self._has_named_cure = False
        #: The acknowledged values, each with its offset.
        self._published: dict[bytes, int | None] = {}
        self._handled: set[bytes] = set()
        self._is_over = False

    def summary(self) -> str:
        """Return a line about the run, for people."""
        return f"{super().summary()} victim={self._role} loses_power={self._loses_power}"

    def execute(self) -> None:
        """Plant the fault, await the verdict, try the broker, refill it, and judge."""
        cluster = self.cluster
        self.found()
        self._operate(self.front.endpoints, lambda bus: bus.create_topic(_TOPIC, partitions=1))
        process = self.front.process("application")
        publishing = process.loop.create_task(self._publish(process.client(CLIENT_OPTIONS)))
        process.loop.create_task(self._handle(process.client(CLIENT_OPTIONS)))
        cluster.run_for(0.5 + self._rng.random())
        leader = cluster.elect()
        followers = [node_id for node_id in self.east if node_id != leader.node_id]
        choices = {"leader": [leader.node_id], "follower": followers, "standby": self.west}
        self._victim = victim = cluster.nodes[self._rng.choice(choices[self._role])]
        for step in (self._await_verdict, self._try_broker, self._refill):
            step(victim)
            if self.violations:
                return
        self._is_over = True
        if self._demand(publishing.done, "clients-hang", "the publisher's last call has not ended"):
            publishing.result()
            self._judge(victim)

    def _await_verdict(self, victim: SimNode) -> None:
        """Demand the verdict, and its promised time unless the broker restarts meanwhile."""
        cluster = self.cluster
        if not self._demand(lambda: self._odd_index > 0, "clients-hang", "no marked record is applied"):
            return
        if self._loses_power:
            cluster.run_for(self._rng.random() * cluster.settings.heartbeat)
            cluster.restart(victim.node_id)
        if not cluster.run_until(lambda: self._verdict_at is not None, 10.0):
            self.violate("divergence-unnoticed", f"{victim.node_id} has not been contradicted")
        elif not self._loses_power:
            assert self._verdict_at is not None
            healthy = sorted(self._time_of(node_id) for node_id in self.east if node_id != victim.node_id)
            took = self._verdict_at - max(healthy[len(self.east) // 2], self._time_of(victim.node_id))
            if took > VERDICT_HEARTBEATS * cluster.settings.heartbeat + _ROUND_TRIPS_S:
                self.violate("divergence-unnoticed", f"the verdict on {victim.node_id} took {took:.3f} s")

    def _time_of(self, node_id: str) -> float:
        return self._applied_at.get((node_id, self._odd_index), self.cluster.world.now)

    def _try_broker(self, victim: SimNode) -> None:
        """Restart the broker while the majority needs it, and invite it to serve and to lead."""
        cluster = self.cluster
        self._await_exit(victim)
        leader = cluster.elect(_PATIENCE_S)
        others = [node_id for node_id in self.east if node_id not in (victim.node_id, leader.node_id)]
        down = self._rng.sample(others, len(self.east) // 2)
        for node_id in down:
            cluster.crash(node_id)
        self._await_progress(victim)
        if self._serves(victim):
            self.violate("diverged-serves", f"{victim.node_id} serves records after its verdict")
        if (engine := cluster.elect(_PATIENCE_S).engine) is not None:
            engine.hand_over(victim.node_id, 1.0)
        self._await_progress(victim)
        # While the leader is away, the broker has as long a log as any voter.
        leader = cluster.elect(_PATIENCE_S)
        cluster.crash(leader.node_id)
        cluster.start(down[0])
        cluster.run_for(3 * cluster.settings.election_max)
        cluster.restart(victim.node_id)
        for node_id in (leader.node_id, *down):
            cluster.start(node_id)
        self._await_progress(victim)

    def _await_progress(self, victim: SimNode) -> None:
        """Demand a few more acknowledged records, while a supervisor keeps starting the broker."""
        cluster, wanted = self.cluster, len(self._published) + 3
        for _ in range(round(_PATIENCE_S / _SUPERVISOR_S)):
            cluster.start(victim.node_id)
            if cluster.run_until(lambda: len(self._published) >= wanted, _SUPERVISOR_S):
                return
        self.violate("majority-stuck", f"no record is acknowledged beside the diverged {victim.node_id}")

    def _await_exit(self, victim: SimNode) -> None:
        self._has_named_cure = False
        self.cluster.start(victim.node_id)
        self._demand(lambda: self._has_named_cure, "cure-fails", f"{victim.node_id} does not name the cure")

    def _refill(self, victim: SimNode) -> None:
        """Do what the broker's last message says."""
        cluster = self.cluster
        self._await_exit(victim)
        cluster.elect(_PATIENCE_S)
        self.timeline.note("operator", f"moves the directory of {victim.node_id} aside")
        self._victim = None
        cluster.wipe(victim.node_id)
        cluster.start(victim.node_id)
        self._await_progress(victim)
        if self._has_misled:
            self._operate(self.front.endpoints, lambda bus: bus.seek_group(_GROUP, to="earliest"))

    def _judge(self, victim: SimNode) -> None:
        """Demand all that is promised to a cluster without the fault, except a diverged leader's offsets."""
        cluster, published = self.cluster, self._published
        self._demand(lambda: self._handled == published.keys(), "cure-fails", "the group lacks records")
        cluster.settle(_PATIENCE_S)
        for difference in differing_rows(cluster):
            self.violate("state-rows", difference)
        if not self._serves(victim):
            self.violate("cure-fails", f"{victim.node_id} serves no records after its refill")
        if self._operate(self.front.endpoints, _replay) != list(published):
            self.violate("cure-fails", "the topic differs from the acknowledged records")
        if not self._has_misled and list(published.values()) != list(range(len(published))):
            self.violate("diverged-serves", "the publisher was told wrong offsets")

    def _demand(self, condition: Callable[[], bool], promise: str, detail: str) -> bool:
        if not (holds := self.cluster.run_until(condition, _PATIENCE_S)):
            self.violate(promise, detail)
        return holds

    def _serves(self, node: SimNode) -> bool:
        """Tell whether a client that reaches only this broker gets a record."""
        process = self.front.process("examiner")
        for other in self.cluster.ids:
            if other != node.node_id:
                self.front.clients.cut("examiner", address_of(other), "refused")

        async def read() -> bool:
            with suppress(HoldfastError):
                async with process.client(_IMPATIENT, endpoints=[address_of(node.node_id)]) as bus:
                    return bool(
                        [record async for record in bus.replay(_TOPIC, linearizable=False, timeout=0.3)]
                    )
            return False

        task = process.loop.create_task(read())
        return self._demand(task.done, "clients-hang", "a replay neither ends nor fails") and task.result()

    async def _publish(self, client: Client) -> None:
        async with client as bus:
            while not self._is_over:
                # A full copy may carry the broker past a marked record, so marks follow until it applies one.
                mark = _MARK if self._victim is not None and not self._odd_index else b""
                value = mark + b"%d" % len(self._published)
                self._published[value] = (await bus.publish(_TOPIC, value)).offset
                await asyncio.sleep(_PUBLISH_INTERVAL_S)

    async def _handle(self, client: Client) -> None:
        async with client as bus:

            @bus.subscriber(_TOPIC, group=_GROUP)
            async def handle(record: Record) -> None:
                self._handled.add(record.value)

            await bus.run(signals=False)

    # -- cluster.Watch ----------------------------------------------------------------------

    def applying(self, node: SimNode, index: int, entry: bytes) -> None:
        """Let the broker apply one marked entry twice, also when it applies that entry again."""
        super().applying(node, index, entry)
        self._applied_at.setdefault((node.node_id, index), self.cluster.world.now)
        if node is self._victim and _MARK in entry and self._odd_index in (0, index):
            self.timeline.note("diverge", f"{node.node_id} applies entry {index} twice")
            self._odd_index = index
            _apply_unnoticed(node, index, entry)

    def event(self, node: SimNode, event: object) -> None:
        super().event(node, event)
        if node is not self._victim or not self._odd_index:
            return
        if self._take_alarms(node) and self._verdict_at is None:
            self.timeline.note("verdict", node.node_id)
            self._verdict_at = self.cluster.world.now
        elif self._verdict_at and isinstance(event, events.RoleChanged) and event.role is Role.LEADER:
            self.violate("diverged-leads", f"{node.node_id} is elected in term {event.term}")

    def turned(self, node: SimNode) -> None:
        if node is self._victim and self._odd_index and node.engine is not None and node.engine.core.leading:
            self._has_misled = True
            if self._verdict_at is not None:
                self.violate("diverged-leads", f"{node.node_id} still leads after its verdict")

    def started(self, node: SimNode) -> None:
        super().started(node)
        if node is self._victim and self._verdict_at is not None and not self._take_alarms(node):
            self.violate("diverged-serves", f"{node.node_id} has forgotten its verdict in a restart")

    def crashed(self, node: SimNode) -> None:
        if node is self._victim and self._verdict_at is not None and isinstance(node.failure, DivergedError):
            self._has_named_cure, node.failure = True, None
        super().crashed(node)

    def _take_alarms(self, victim: SimNode) -> bool:
        """Take the broker's verdicts on itself out of the alarms, and tell whether there were any."""
        alarms = self.cluster.alarms
        before = len(alarms)
        alarms[:] = [each for each in alarms if each.node_id != victim.node_id or not each.has_diverged]
        return len(alarms) < before


def _apply_unnoticed(node: SimNode, index: int, entry: bytes) -> None:
    """Apply an entry, but keep the producers' rows, so that the node does not take it for a repeat."""
    assert node.engine is not None
    w = node.store.writer()
    before = dict(w.scan(Table.PRODUCERS))
    StateMachine().apply(w, index, entry)
    for key in list(w.scan_keys(Table.PRODUCERS)):
        w.delete(Table.PRODUCERS, key)
    for key, value in before.items():
        w.put(Table.PRODUCERS, key, value)
    node.engine.core.machine.reset()


async def _replay(bus: Client) -> list[bytes]:
    return [record.value async for record in bus.replay(_TOPIC, linearizable=True)]

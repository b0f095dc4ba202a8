"""Plays the scenario ``site_switch``: the active site changes while clients publish in both sites.

The founders are site east, and the spares are site west, a round trip of 50 ms away. Each fault of the plan
interrupts one switch for ``span`` seconds, at step number ``at``. A step is a configuration that a leader
appends, or the candidacy of its successor.

* ``power``: the broker that takes the step loses power. Below an ``amount`` of one half, its disk lacks the
  step.
* ``crash``, ``crash_all``: ``target`` is killed, or every broker is.
* ``cut``: the link between the sites breaks.
* ``split``: the same, but the broker that takes the step is on the side of the new site.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import replace
from functools import partial
from itertools import count, product

from holdfast.chaos.sim.checks.replicas import differing_rows, read_replicas
from holdfast.chaos.sim.cluster import SimNode
from holdfast.chaos.sim.environment.network import address_of, peer_address_of
from holdfast.chaos.sim.plans.fault import Fault
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import Sabotage
from holdfast.chaos.sim.scenarios.scenario import Scenario
from holdfast.client.client import Client
from holdfast.client.options import ClientOptions
from holdfast.cluster import events
from holdfast.cluster.results import Role
from holdfast.errors import HoldfastError

_TOPIC = "events"
_PAUSE_S = 0.1
_OPTIONS = ClientOptions(trace_context=False, delivery_timeout=60.0)
_ONE_WAY_S = (0.024, 0.026)
#: The seconds within which a switch has to finish, its fault included.
_SWITCH_S = 30.0


class SiteSwitch(Scenario):
    """Checks that an interrupted switch finishes by itself, and keeps every acknowledged record once."""

    def __init__(self, plan: Plan, sabotage: Sabotage) -> None:
        super().__init__(plan, sabotage)
        self._sites = {"east": self.cluster.founders, "west": sorted(self.cluster.spares)}
        self._wanted = "east"
        self._fault: Fault | None = None
        self._steps = 0
        self._is_hurt = False
        self._stopping = False
        self._publish_every = _PAUSE_S
        self._acked: list[str] = []
        self._operator = self.front.process("operator")

    def execute(self) -> None:
        """Set up both sites, switch once for each fault, and compare the replicas."""
        cluster = self.cluster
        for site, node_ids in self._sites.items():
            for node_id in node_ids:
                cluster.nodes[node_id].site = site
                cluster.start(node_id)
        self._heal()
        cluster.run_until(lambda: cluster.configuration.active_site == "east")
        setup = self._operator.loop.create_task(self._set_up())
        cluster.run_until(setup.done, _SWITCH_S)
        setup.result()
        publishers = [self._start_publisher(node_id) for node_id in cluster.ids]
        for fault in self.plan.faults:
            self._switch(fault)
            if self.violations:
                return
        self._stopping = True
        if not cluster.run_until(lambda: all(task.done() for task in publishers), _SWITCH_S):
            self.violate("clients-hang", "publishers still wait after the last switch")
            return
        for task in publishers:
            task.result()
        cluster.settle(_SWITCH_S)
        self._check_records()

    def applying(self, node: SimNode, index: int, entry: bytes) -> None:
        """Check that both sites apply the same entries."""
        self.cluster.check_applied(node.node_id, index, entry)

    def event(self, node: SimNode, event: object) -> None:
        """Count the steps of a switch, and begin the fault at its step."""
        super().event(node, event)
        leads = node.engine is not None and node.engine.core.leading
        stands = isinstance(event, events.RoleChanged) and event.role is Role.CANDIDATE
        if self._fault is not None and (stands or (leads and isinstance(event, events.ConfigurationChanged))):
            self._steps += 1
            if self._steps > self._fault.at:
                fault, self._fault = self._fault, None
                self._strike(fault, node)

    def _switch(self, fault: Fault) -> None:
        cluster = self.cluster
        self._wanted = "west" if self._wanted == "east" else "east"
        self._fault, self._steps = fault, 0
        asking = self._operator.loop.create_task(self._ask_for_switch())
        if not cluster.run_until(lambda: asking.done() and not self._is_hurt, _SWITCH_S):
            self.violate("switch-stuck", f"site {self._wanted} has not taken over")
        elif (voters := cluster.configuration.voters) != set(self._sites[self._wanted]):
            self.violate("switch-stuck", f"the switch to {self._wanted} ended with voters {sorted(voters)}")

    def _strike(self, fault: Fault, node: SimNode) -> None:
        cluster, world = self.cluster, self.cluster.world
        self.timeline.note(fault.kind, f"at step {fault.at:.0f}, which {node.node_id} takes")
        self._is_hurt = True
        if fault.kind == "power":
            node.store.power = "cut_before" if fault.amount < 0.5 else "cut_after"
        elif fault.kind in ("cut", "split"):
            side = {*self._sites[self._wanted], *([node.node_id] if fault.kind == "split" else [])}
            cluster.network.partition(sorted(side), sorted(set(cluster.ids) - side))
        else:
            for node_id in cluster.ids if fault.kind == "crash_all" else [fault.target]:
                # The engine that reports the step is in the middle of its turn.
                world.at(world.now, partial(cluster.crash, node_id))
        world.at(world.now + fault.span, self._heal)

    def _heal(self) -> None:
        self._is_hurt = False
        self.cluster.network.heal_all()
        for east, west in product(*self._sites.values()):
            self.cluster.network.slow_down(east, west, _ONE_WAY_S)
        for node_id in self.cluster.ids:
            self.cluster.start(node_id)

    def _check_records(self) -> None:
        for difference in differing_rows(self.cluster):
            self.violate("state-rows", difference)
        stored = Counter(value for replica in read_replicas(self.cluster) for _, value in replica.records)
        if wrong := [value for value in self._acked if stored[value] != len(self.cluster.ids)]:
            self.violate("switch-loses-records", f"not every broker has these once: {wrong[:10]}")

    async def _set_up(self) -> None:
        async with self._operator.client(_OPTIONS, endpoints=self.front.endpoints[:1]) as bus:
            await bus.create_topic(_TOPIC)
            await bus.add_brokers(
                {each: (address_of(each), peer_address_of(each)) for each in self._sites["west"]}
            )

    async def _ask_for_switch(self) -> None:
        """Repeat the call, because a fault may undo its first entry or keep the new site from being ready."""
        async with self._operator.client(_OPTIONS) as bus:
            while True:
                try:
                    await bus.switch_site(self._wanted, allow_fewer=True, timeout=_SWITCH_S / 3)
                except HoldfastError as error:
                    self.timeline.note("operator", error.message)
                    # With a tiny window, a distant standby catches up only under a lighter load.
                    self._publish_every = 10 * _PAUSE_S
                    await asyncio.sleep(_PAUSE_S)
                else:
                    self._publish_every = _PAUSE_S
                    return

    def _start_publisher(self, node_id: str) -> asyncio.Task[None]:
        """Start a publisher that stays with one broker, so that a second leader would get records too."""
        process = self.front.process(f"at-{node_id}")
        client = process.client(replace(_OPTIONS, discover=False), endpoints=[address_of(node_id)])
        return process.loop.create_task(self._publish(process.name, client))

    async def _publish(self, name: str, client: Client) -> None:
        async with client as bus:
            for number in count():
                await bus.publish(_TOPIC, f"{name}-{number}".encode())
                self._acked.append(f"{name}-{number}")
                if self._stopping:
                    return
                await asyncio.sleep(self._publish_every)

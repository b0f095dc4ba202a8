"""Plays the scenario ``lost_disks``: clusters are wiped and founded anew while clients go on publishing.

Each fault of the plan is a power cut after which a majority of the brokers starts on empty disks:

* ``lose_majority``: ``target`` keeps its disk (of five, ``other`` too), and starts ``span`` seconds after the
  others: before, during or after their founding. With an ``amount`` above one half it does not reach the
  first of them.
* ``lose_all``: no broker keeps its disk.

With an ``amount`` below one fifth the brokers run without ``auto_found``, and wait for the operator. From two
fifths on, a hasty operator asks the empty majority to found a cluster. In the end the operator gives the old
history up and empties the disks that were kept.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import NamedTuple

from holdfast.chaos.sim.checks.replicas import differing_rows, read_replicas
from holdfast.chaos.sim.cluster import Asked, SimNode
from holdfast.chaos.sim.plans.fault import Fault
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import Sabotage
from holdfast.chaos.sim.scenarios.scenario import Scenario
from holdfast.client.client import Client
from holdfast.client.options import ClientOptions
from holdfast.cluster.results import Completed
from holdfast.errors import HoldfastError
from holdfast.storage import journal
from holdfast.storage.port import Table

_TOPIC = "events"
_PUBLISHERS = 2
_PAUSE_S = 0.05
_OPTIONS = ClientOptions(trace_context=False, timeout=2.0, connect_timeout=5.0, delivery_timeout=2.0)
#: How long the two histories run side by side, and how long the cluster may take to be whole again, seconds.
_APART_S = 3.0
_RECOVERY_S = 30.0
_BY_COMMAND_BELOW = 0.2
_HASTY_FROM = 0.4


class _Unheard(Asked):
    """Drops the answer to an operator's request; the operator asks again until there is a leader."""

    def ended(self, done: Completed) -> None:
        pass


class _Log(NamedTuple):
    """Holds the log on a broker's disk."""

    rows: dict[int, bytes]
    base_index: int
    last_index: int

    def is_remainder_of(self, earlier: _Log) -> bool:
        """Tell whether this is the earlier log, apart from the applied entries that any broker may trim."""
        untrimmed = {index for index in earlier.rows if index > self.base_index}
        return (
            self.last_index == earlier.last_index
            and self.rows.items() <= earlier.rows.items()
            and untrimmed <= self.rows.keys()
        )


class LostDisks(Scenario):
    """Checks that histories have ids of their own, stay apart, and that publishers follow to the new one."""

    def __init__(self, plan: Plan, sabotage: Sabotage) -> None:
        super().__init__(plan, sabotage)
        #: How often disks were lost so far, and after which of these losses each broker's disk was new.
        self._losses = 0
        self._disk_since = dict.fromkeys(self.cluster.ids, 0)
        self._founded_after: dict[bytes, int] = {}
        #: What each publisher has published and had acknowledged since the cluster was last whole again.
        self._acked: dict[str, list[str]] = {}

    def execute(self) -> None:
        """Found the cluster, lose its disks once for each fault, and check what it holds each time."""
        for node_id in self.cluster.ids:
            self.cluster.start(node_id)
        for number in range(_PUBLISHERS):
            process = self.front.process(f"publisher{number}")
            process.loop.create_task(self._publish(process.name, process.client(_OPTIONS)))
        self._check_service()
        for fault in self.plan.faults:
            if self.violations:
                return
            self._lose_disks(fault)
            self._check_service()

    def applying(self, node: SimNode, index: int, entry: bytes) -> None:
        """Check that an operation belongs to a history that has an id, and that no other history has it."""
        assert node.engine is not None
        history, disk_since = node.engine.core.journal.history, self._disk_since[node.node_id]
        if not history and node.engine.core.leading:  # a follower may still be catching up
            self.violate("history-unnamed", f"{node.node_id} applies entry {index} without a history id")
        elif history and self._founded_after.setdefault(history, disk_since) != disk_since:
            self.violate("histories-mixed", f"{node.node_id} has the history id of a cluster that was lost")

    def _lose_disks(self, fault: Fault) -> None:
        cluster = self.cluster
        self.timeline.note(fault.kind, str(fault))
        minority = list(dict.fromkeys((fault.target, fault.other)))[: len(cluster.ids) // 2]
        kept = [node_id for node_id in minority if node_id in cluster.ids and fault.kind == "lose_majority"]
        lost = [node_id for node_id in cluster.ids if node_id not in kept]
        for node_id in cluster.ids:
            cluster.crash(node_id)
        logs = {node_id: self._log(node_id) for node_id in kept}
        self._losses += 1
        cluster.settings = replace(cluster.settings, auto_found=fault.amount >= _BY_COMMAND_BELOW)
        self._start_empty(lost)
        asked = lost if kept and fault.amount >= _HASTY_FROM else []
        self._run_asking(asked, fault.span)
        for node_id in kept:
            if fault.amount > 0.5:
                cluster.network.cut(node_id, lost[0], notice_after=0.0)
            cluster.start(node_id)
        self._run_asking(asked, _APART_S)
        cluster.network.heal_all()
        cluster.run_for(1.0)

        for node_id in kept:
            if not self._log(node_id).is_remainder_of(logs[node_id]):
                self.violate(
                    "histories-mixed", f"the log of {node_id} has changed, without a majority of its own"
                )
        leader = cluster.leader()
        if leader is not None and not asked and (kept or not cluster.settings.auto_found):
            self.violate("founded-unasked", f"{leader.node_id} leads, and nobody has founded the cluster")
        if kept:
            # Empty brokers that have heard of the old history wait for it: then all begin anew.
            founded = leader is not None and leader.progress is not None and leader.progress.history
            self._start_empty(kept if founded else cluster.ids)

    def _run_asking(self, node_ids: list[str], seconds: float) -> None:
        """Let time pass, in which the operator keeps asking these brokers to found the cluster."""
        cluster = self.cluster
        end = cluster.world.now + seconds
        while node_ids and cluster.world.now + _PAUSE_S < end:
            cluster.run_for(_PAUSE_S)
            for node_id in node_ids:
                engine = cluster.nodes[node_id].engine
                if engine is not None and engine.core.rejoin.waits_for_founding:
                    engine.found(_Unheard(), end)
        cluster.run_for(end - cluster.world.now)

    def _start_empty(self, node_ids: list[str]) -> None:
        for node_id in node_ids:
            self.cluster.crash(node_id)
            self.cluster.nodes[node_id].store.wipe()
            self.cluster.nodes[node_id].progress = None
            self._disk_since[node_id] = self._losses
        for node_id in node_ids:
            self.cluster.start(node_id)

    def _log(self, node_id: str) -> _Log:
        disk = self.cluster.nodes[node_id].store.durable_view()
        rows = {journal.index_of(key): value for key, value in disk.scan(Table.JOURNAL)}
        meta = journal.read_meta(disk)
        return _Log(rows, meta.base_index, meta.last_index)

    def _check_service(self) -> None:
        """Wait until all brokers vote and all publishers are served, and compare the replicas."""
        cluster = self.cluster
        if self.violations:
            return
        deadline = cluster.world.now + _RECOVERY_S
        while not cluster.run_until(self._is_whole, 0.5):
            if cluster.world.now > deadline:
                self.violate("no-recovery", f"no whole cluster {_RECOVERY_S:.0f} s after loss {self._losses}")
                return
            engine = cluster.nodes[cluster.ids[0]].engine
            if engine is not None and not cluster.settings.auto_found:
                engine.found(_Unheard(), deadline)
        acked = self._acked = {program.name: [] for program in self.front.programs}
        if not cluster.run_until(lambda: all(len(values) > 5 for values in acked.values()), _RECOVERY_S):
            self.violate("clients-hang", f"publishers are not served after loss {self._losses}: {acked}")
            return
        if not cluster.run_until(self._is_whole, _RECOVERY_S):
            self.violate("no-recovery", "the replicas do not come together")
            return
        for difference in differing_rows(cluster):
            self.violate("state-rows", difference)
        stored = [value for replica in read_replicas(cluster) for _, value in replica.records]
        for value in (value for values in acked.values() for value in values):
            if stored.count(value) != len(cluster.ids):
                self.violate(
                    "state-rows", f"{value} was acknowledged; replicas have it {stored.count(value)} times"
                )

    def _is_whole(self) -> bool:
        """Tell whether all brokers vote and show the whole log of one history."""
        statuses = [node.engine.status() for node in self.cluster.nodes.values() if node.engine is not None]
        states = {(status.history, status.last_log_index, status.visible_index) for status in statuses}
        return len(states) == 1 and all(
            status.history and not status.joining and status.visible_index == status.last_log_index
            for status in statuses
        )

    async def _publish(self, name: str, client: Client) -> None:
        """Publish for ever with one client, and create the topic whenever the cluster lacks it."""
        async with client as bus:
            number = 0
            while True:
                number += 1
                value, acked = f"{name}-{number}", self._acked.get(name, [])
                try:
                    await bus.create_topic(_TOPIC, if_not_exists=True)
                    await bus.publish(_TOPIC, value.encode())
                except HoldfastError as error:
                    self.timeline.note("client", f"{name}: {type(error).__name__}")
                else:
                    acked.append(value)
                await asyncio.sleep(_PAUSE_S)

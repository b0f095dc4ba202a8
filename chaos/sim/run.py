"""One run: a plan's storm over a whole cluster with clients, then calm, then judgement."""

from __future__ import annotations

import gc
import zlib
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from functools import partial

import msgspec

from holdfast.chaos.checker import Violation, judge
from holdfast.chaos.checker.delivery_events import Conditions
from holdfast.chaos.checker.history import Fault, History, Leader, Publish, Replica
from holdfast.chaos.checker.history import Outcome as CallOutcome
from holdfast.chaos.sim.checks.alarms import VERDICT_HEARTBEATS, differing_hashes, unplanted_alarms
from holdfast.chaos.sim.checks.fast_path import counting_fast_deliveries
from holdfast.chaos.sim.checks.group_loads import GroupLoads
from holdfast.chaos.sim.checks.group_watch import GroupWatch
from holdfast.chaos.sim.checks.groups_at_rest import read_group
from holdfast.chaos.sim.checks.hidden_errors import reporting_hidden_errors
from holdfast.chaos.sim.checks.liveness import Progress
from holdfast.chaos.sim.checks.load_watch import LoadWatch
from holdfast.chaos.sim.checks.oracle import Oracle
from holdfast.chaos.sim.checks.promises import violation
from holdfast.chaos.sim.checks.replicas import Trims, differing_rows, read_replicas
from holdfast.chaos.sim.checks.work_progress import WorkProgress
from holdfast.chaos.sim.clients.archiving import ArchiveWatch
from holdfast.chaos.sim.clients.compaction import read_twin
from holdfast.chaos.sim.clients.erasers import erasures_have_finished, read_erasures
from holdfast.chaos.sim.clients.floods import NARROW_BYTES
from holdfast.chaos.sim.clients.gatekeepers import read_access
from holdfast.chaos.sim.clients.prober import Prober
from holdfast.chaos.sim.clients.quiet import Quiet
from holdfast.chaos.sim.clients.routing import read_routes, routes_have_caught_up
from holdfast.chaos.sim.clients.timers import caught_up, read_timers
from holdfast.chaos.sim.clients.withdrawers import read_withdrawals
from holdfast.chaos.sim.clients.workloads import Workloads
from holdfast.chaos.sim.cluster import Divergence, SimCluster, SimNode
from holdfast.chaos.sim.environment.loop import Spinning
from holdfast.chaos.sim.environment.network import address_of
from holdfast.chaos.sim.environment.world import BEGIN
from holdfast.chaos.sim.faults.nemesis import Nemesis
from holdfast.chaos.sim.faults.order import Moments
from holdfast.chaos.sim.faults.refusals import random_refusals
from holdfast.chaos.sim.faults.reshaping import Rebalance
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import NONE, Sabotage
from holdfast.chaos.sim.scenarios.cold_data import ColdData
from holdfast.chaos.sim.scenarios.copies import Copies
from holdfast.chaos.sim.scenarios.diverged import Diverged
from holdfast.chaos.sim.scenarios.interruptions import Interruptions
from holdfast.chaos.sim.scenarios.lost_disks import LostDisks
from holdfast.chaos.sim.scenarios.restores import Restores
from holdfast.chaos.sim.scenarios.rollbacks import Rollbacks
from holdfast.chaos.sim.scenarios.scenario import Scenario
from holdfast.chaos.sim.scenarios.site_loss import SiteLoss
from holdfast.chaos.sim.scenarios.site_switch import SiteSwitch
from holdfast.chaos.sim.scenarios.slow_disks import SlowDisks
from holdfast.chaos.sim.scenarios.slow_leader import SlowLeader
from holdfast.chaos.sim.services import Front
from holdfast.chaos.sim.timeline import Timeline
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.cluster.scrub import Scrub
from holdfast.cluster.state.machine import ApplyError, StateMachine
from holdfast.common.feature_levels import LOWEST_SERVED
from holdfast.errors import HoldfastError, RemovedError

#: Clusters come together, and clients to an end, within so many virtual seconds of calm.
_SETTLE_S = 40.0
_FINISH_S = 40.0
#: Groups have committed all there is, within so many virtual seconds of the last publish.
_PROGRESS_S = 20.0
#: A defined group has settled all there is, within so many: what failed has waited and come again.
_WORK_S = 40.0
#: Its members are all back within so many: a connection that died without a word is given up after 20,
#: and who has come back may still stand still for so long.
_RETURN_S = 30.0
_STILL_S = 5.0
#: Seconds after which the outcome of what is proposed for a group counts as unknown: some about as long
#: as it takes.
_CALL_TIMEOUTS = (5.0, 5.0, 0.05, 0.005)
#: Objects that may pile up before garbage is collected, between two runs.
_GARBAGE = 200_000
#: How often an operator looks whether all members are up, once all is calm.
_LOOK_AFTER_S = 0.5
#: Clients that have waited for an upgrade until the calm run for so many seconds.
_LATE_CLIENTS_S = 2.0
#: Brokers that are upgraded can go back for so long after the last one.
_UPGRADE_WAIT_S = 0.7
#: Kinds of faults after which a node may need a new disk.
_SPOILING = frozenset(("rot", "torn", "bad_snapshot", "foreign"))
#: Passes over all rows within which damage must be gone: a node may need a new disk in between.
_SCRUBS = 8
#: With the guest `cold`, a page stays cached for one of these times, in seconds.
_CACHED_S = (0.05, 0.2, 1.0)
#: What plays the scenarios that plans name.
_SCENARIOS: dict[str, type[Scenario]] = {
    "cold_data": ColdData,
    "copies": Copies,
    "diverged": Diverged,
    "interruptions": Interruptions,
    "lost_disks": LostDisks,
    "restores": Restores,
    "rollbacks": Rollbacks,
    "site_loss": SiteLoss,
    "site_switch": SiteSwitch,
    "slow_disks": SlowDisks,
    "slow_leader": SlowLeader,
}


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a run gave.

    Attributes:
        virtual_s: simulated seconds.
        trace: a checksum over every turn of every engine and every event of the history;
            equal for equal seeds.
        summary: counts, for people.
        timeline: what happened, one note a line.
        fast_deliveries: how many deliveries the guest ``quiet`` got by the fast path.
        in_loads: how often each action has fallen into a group's load in steps.
    """

    seed: int
    violations: tuple[Violation, ...]
    virtual_s: float
    trace: int
    summary: str
    timeline: str = field(repr=False)
    fast_deliveries: int
    in_loads: dict[str, int]


class _Clients:
    """What the nemesis does to the links between clients and nodes."""

    def __init__(self, front: Front, prober: Prober, names: list[str]) -> None:
        self._front = front
        self._prober = prober
        self._names = names

    def cut(self, node_id: str, *, silent: bool) -> None:
        for name in self._names:
            self._front.clients.cut(name, address_of(node_id), "silent" if silent else "refused")

    def heal(self, node_id: str) -> None:
        for name in self._names:
            self._front.clients.heal(name, address_of(node_id))

    def heal_all(self) -> None:
        self._front.clients.heal_all()

    def pause(self, node_id: str) -> None:
        self._front.pause(node_id)

    def resume(self, node_id: str) -> None:
        self._front.resume(node_id)

    def write(self, node: SimNode) -> None:
        self._prober.write(node)

    def hush(self, quiet: bool) -> None:
        self._prober.silent = quiet
        for node_id in self._front.cluster.ids:
            if quiet:
                self.cut(node_id, silent=True)
            else:
                self.heal(node_id)


class Run:
    """A run under way."""

    def __init__(self, plan: Plan, sabotage: Sabotage) -> None:
        self.plan = plan
        settings = plan.engine_settings
        if plan.spares is not None:
            settings = replace(settings, max_level=LATEST, upgrade_wait=_UPGRADE_WAIT_S)
        if "floods" in plan.guests:
            settings = replace(settings, max_proposal_bytes=NARROW_BYTES)
        self._trims = Trims(lambda: self.cluster.world.now)
        self.cluster: SimCluster = SimCluster(
            plan.nodes,
            seed=plan.seed,
            settings=settings,
            cures=sabotage.cures,
            machine=lambda: StateMachine(events=self._trims.note),
            start=False,
            spares=plan.spares or 0,
        )
        cluster = self.cluster
        if plan.spares is not None:
            # No broker of a served level joins a cluster of older releases.
            for node_id in cluster.founders if plan.level >= LOWEST_SERVED else cluster.ids:
                cluster.nodes[node_id].max_level = plan.level
        cluster.network.keep_frames = any(fault.kind in ("ghosts", "echo") for fault in plan.faults)
        self.history = History()
        self.timeline = Timeline(lambda: cluster.world.now)
        self.oracle = Oracle(cluster, self.history, self.timeline.note)
        self.violations: list[Violation] = []
        if "cold" in plan.guests:
            cluster.charge_reads(
                cluster.world.stream("cache").choice(_CACHED_S), partial(self._violate, "disk-stall")
            )
        self.front = Front(cluster, on_error=self._unhandled)
        self.front.audited = "gatekeepers" in plan.guests
        self.archive: ArchiveWatch | None = None
        if "archive" in plan.guests:
            self.front.hasten_archive()
            self.archive = ArchiveWatch(self.front, self._violate)
            cluster.bucket.note = self.timeline.note
        if plan.order is not None:
            cluster.run_moment = Moments(self.front, plan.order, self.timeline.note).run
        self.workloads = Workloads(self.front, self.history, plan)
        if self.workloads.works:
            drawn = cluster.world.stream("delivery")
            self.front.delivery = DeliverySettings(call_timeout=drawn.choice(_CALL_TIMEOUTS))
        if plan.load_steps is not None:
            (rows, pause), usual = plan.load_steps, self.front.delivery or DeliverySettings()
            self.front.delivery = replace(usual, retries_per_step=rows, step_pause=pause)
        owned = [work.group for work in self.workloads.works if work.ordering == "partition"]
        self.groups = GroupWatch(cluster, self.history, owned)
        self.load = LoadWatch(cluster)
        self.prober = Prober(cluster, self._violate)
        names = self.workloads.names
        #: Changes members; None: they stay.
        self.reshaping: Rebalance | None = None
        if plan.spares is not None:
            self.reshaping = Rebalance(
                self.front,
                self.oracle.census,
                self.timeline.note,
                self._spoilt,
                max(plan.level, LOWEST_SERVED),
            )
            names.append(self.reshaping.name)
        self.nemesis = Nemesis(
            cluster,
            self.oracle.census,
            plan,
            _Clients(self.front, self.prober, names),
            self._fault,
            self.oracle.disturbed,
            self.reshaping,
        )
        #: Brokers that ended because they had been removed, as they say, with their data directories.
        self._removed: list[tuple[str, bytes]] = []
        #: From when on defined groups have members that take all there is; None: never.
        self._calm_from: float | None = None
        #: Members of these went before it was known that all is settled.
        self._unserved: set[str] = set()
        cluster.watch = self

    # -- cluster.Watch: the oracle's, and the services' life -------------------------------

    def started(self, node: SimNode) -> None:
        self.oracle.started(node)
        self.front.started(node)

    def crashed(self, node: SimNode) -> None:
        self.oracle.crashed(node)
        if node.failure is not None:
            self._halted(node, node.failure)
            node.failure = None

    def applying(self, node: SimNode, index: int, entry: bytes) -> None:
        self.oracle.applying(node, index, entry)
        self.groups.applying(index, entry)
        if self.archive is not None:
            self.archive.applying(index)

    def event(self, node: SimNode, event: object) -> None:
        self.oracle.event(node, event)

    def turned(self, node: SimNode) -> None:
        self.oracle.turned(node)
        self.groups.turned(node)
        self.load.turned(node)
        if node.wiped and node.engine is not None:
            node.wiped = self.oracle.census.forgets(node)
        if self.workloads.waiting and (level := self.oracle.census.committed.level) > self.plan.level:
            self.workloads.start(level)

    # -- the run -----------------------------------------------------------------------------

    def execute(self) -> None:
        """Birth, storm, calm, judgement."""
        cluster = self.cluster
        for node_id in cluster.ids:
            cluster.start(node_id)
        cluster.elect(10.0)
        self.workloads.start(self.plan.level)
        self.prober.start()
        self.nemesis.schedule()
        with random_refusals(cluster.world) if "refusals" in self.plan.guests else nullcontext():
            cluster.run_for(self.plan.storm)
        if self.violations or self._met():
            # Nodes that have diverged may never come to rest.
            self.violations += self._met()
            return
        self.nemesis.calm()
        cluster.bucket.calm()
        self.workloads.ebb()
        self._come_to_rest()
        self.history.events.extend(read_replicas(cluster, self._trims))
        if "gatekeepers" in self.plan.guests:
            self.history.events.extend(read_access(cluster))
        if {"routes", "repairs"} & set(self.plan.guests):
            self.history.events.extend(read_routes(cluster))
        if "erasers" in self.plan.guests:
            read_erasures(cluster, self.history)
        if "withdrawals" in self.plan.guests:
            read_withdrawals(cluster, self.history)
        if "timers" in self.plan.guests:
            self.history.add(read_timers(cluster, self._skew_s))
        if "compaction" in self.plan.guests:
            self.history.add(read_twin(cluster, self._skew_s))
        for difference in differing_rows(cluster):
            self._violate("state-rows", difference)
        works = self.workloads.works
        for work in works:
            self.history.events.extend(read_group(cluster, work))
        if works or "recalls" in self.plan.guests:
            self.history.add(self._conditions([work.group for work in works]))
        for node_id, directory in self._removed:
            if self.oracle.census.stayed(node_id, directory):
                self._violate("node-halted", f"{node_id} says that it was removed, and it was not")
        self.violations += self._met()
        self.violations += judge(self.history)[0]

    def _met(self) -> list[Violation]:
        """What was found while it ran."""
        return self.oracle.all_violations() + self.groups.violations + self.load.violations

    def _come_to_rest(self) -> None:
        cluster = self.cluster
        self.prober.stopped = True
        late_clients = bool(self.workloads.waiting)
        self._look_after()
        outage = bool(self.nemesis.outages.dead)
        # The first level rises only with all members, and serves nobody until then.
        if outage and self.oracle.census.committed.level > FIRST and not self._publishing_resumes():
            return
        settles_in_outage = outage and not late_clients
        if settles_in_outage:
            self._settle_clients()
        self.nemesis.outages.revive()
        if not cluster.run_until(self._healthy, _SETTLE_S):
            self._violate(
                "no-recovery",
                f"no healthy cluster {_SETTLE_S:.0f} s after the last fault: {self._statuses()}",
            )
            return
        if late_clients:
            cluster.run_for(_LATE_CLIENTS_S)
        if not settles_in_outage:
            self._settle_clients()
        self.workloads.finish()
        if not cluster.run_until(lambda: self.workloads.finished, _FINISH_S):
            self._violate(
                "clients-hang",
                f"clients are not done {_FINISH_S:.0f} s after the last fault: {self.workloads}",
            )
            return
        self._scrub()
        if {"routes", "repairs", "withdrawals"} & set(self.plan.guests):
            # The checker reports what a route that stays behind has not copied.
            cluster.run_until(lambda: routes_have_caught_up(cluster), _PROGRESS_S)
        if {"erasers", "withdrawals"} & set(self.plan.guests):
            cluster.run_until(lambda: erasures_have_finished(cluster), _PROGRESS_S)
        self._await_timers()
        if self.archive is not None:
            self.archive.finish(clocks_jumped=self._clocks_jumped)
        if not cluster.run_until(self._same, _SETTLE_S):
            self._violate("no-recovery", f"replicas do not come together: {self._statuses()}")

    def _statuses(self) -> dict[str, object]:
        return {n.node_id: n.engine.status() if n.engine else "down" for n in self.cluster.nodes.values()}

    def _publishing_resumes(self) -> bool:
        """Wait until a new record is acknowledged, while a minority of the brokers is dead."""
        world, events = self.cluster.world, self.history.events
        first, deadline = len(events), world.now + _SETTLE_S
        while world.now < deadline:
            self.cluster.run_for(_LOOK_AFTER_S)
            if any(isinstance(each, Publish) and each.outcome is CallOutcome.OK for each in events[first:]):
                return True
        self._violate(
            "majority-stuck",
            f"no record is acknowledged within {_SETTLE_S:.0f} s of calm: {self._statuses()}",
        )
        return False

    def _settle_clients(self) -> None:
        """Publishing ends; then every group has to come to the end of what it reads."""
        cluster, workloads = self.cluster, self.workloads
        workloads.settle()
        if not cluster.run_until(lambda: workloads.settled, _FINISH_S):
            self._violate("clients-hang", f"{_FINISH_S:.0f} s after the last fault: {workloads}")
            return
        if workloads.works:
            if not self._members_return():
                self._violate(
                    "worker-stuck",
                    f"members are not back {_RETURN_S:.0f} s after the last fault: {workloads}",
                )
                return
            self._calm_from = cluster.world.now + _STILL_S
            if not all(self._work_ends(WorkProgress(self.front, work)) for work in workloads.works):
                return
        progress = Progress(self.front, workloads.reads)
        if not self._arrive(progress) or self.plan.order is None or not workloads.reads:
            return
        straggler = workloads.straggler()
        for _ in range(self.plan.order.rounds):
            straggler.publish()
            if not cluster.run_until(lambda: straggler.quiet, _FINISH_S):
                self._violate("clients-hang", f"{_FINISH_S:.0f} s after all was at rest: {workloads}")
                return
            if not self._arrive(progress):
                return

    def _members_return(self) -> bool:
        """Wait for the members of defined groups, and replace a damaged disk if only that keeps them away."""
        cluster, workloads, rotten = self.cluster, self.workloads, self.nemesis.rotten
        if cluster.run_until(lambda: workloads.staffed, _RETURN_S):
            return True
        if rotten is None or not workloads.kept_out_by_damage:
            return False
        # Only an operator can end this refusal, and the scrub that would call one comes later.
        self.nemesis.replace_disk(cluster.nodes[rotten])
        return cluster.run_until(lambda: self._healthy() and workloads.staffed, _RETURN_S)

    def _await_timers(self) -> None:
        """Wait until all delayed records and due ticks are appended, if the clocks of the brokers allow."""
        if "timers" not in self.plan.guests or self._clocks_jumped:
            return
        if not self.cluster.run_until(lambda: caught_up(self.cluster), _PROGRESS_S):
            self._violate("timer-stuck", f"timers are overdue {_PROGRESS_S:.0f} s after the last call")

    def _arrive(self, progress: Progress) -> bool:
        """Every group comes to the end of what it reads."""
        if self.cluster.run_until(progress.complete, _PROGRESS_S):
            return True
        for facts in progress.stuck():
            self._violate("group-stuck", f"{_PROGRESS_S:.0f} s after the last record: {facts}")
        return False

    def _work_ends(self, progress: WorkProgress) -> bool:
        """A defined group settles all there is, if the clocks of the brokers let it."""
        ended = self.cluster.run_until(progress.complete, _WORK_S)
        if not progress.judged:
            self._unserved.add(progress.group)
        if ended or self._clocks_jumped:
            return True
        for facts in progress.stuck():
            self._violate("worker-stuck", f"{_WORK_S:.0f} s after the last record: {facts}")
        return False

    @property
    def _clocks_jumped(self) -> bool:
        """What waits may then be due whenever it likes."""
        return any(fault.kind == "clock_jump" for fault in self.plan.faults)

    @property
    def _skew_s(self) -> float | None:
        """Return how wrong a broker's clock may be; None: a clock has jumped."""
        drifted = sum(fault.span for fault in self.plan.faults if fault.kind == "drift")
        # Drift is a tenth at most; a turn may take a moment.
        return None if self._clocks_jumped else 0.2 * drifted + 0.05

    def _conditions(self, groups: list[str]) -> Conditions:
        return Conditions(
            ended=self.cluster.world.now,
            calm_from=self._calm_from,
            served=[] if self._clocks_jumped else [group for group in groups if group not in self._unserved],
            skew_s=self._skew_s or 1e6,
            late_s=0.01,
            judges_blame=True,
            stalls=[(at, min(until, self.cluster.world.now)) for at, until in self.front.clients.stalls],
        )

    def _look_after(self) -> None:
        """Act as an operator who keeps a majority of the members up, also while there is no leader."""
        self.nemesis.outages.restore_majority()
        for node in self.cluster.members:
            if node.engine is None:
                self.nemesis.operate(node)
        world = self.cluster.world
        world.at(world.now + _LOOK_AFTER_S, self._look_after)

    def _healthy(self) -> bool:
        """A leader that can serve, every node up, no node that still has to learn what it forgot."""
        cluster = self.cluster
        leader = cluster.leader()
        if leader is None or leader.engine is None or not leader.engine.core.ready_to_read:
            return False
        members = cluster.members
        for node in members:
            if node.engine is None:
                # Its own disk had failed or was damaged: the operator restarts it, or replaces the disk.
                self.nemesis.operate(node)
                return False
        return all(not node.wiped for node in members) and (self.reshaping is None or self._shaped())

    def _shaped(self) -> bool:
        """All that was asked of members has come about, as far as it does by itself."""
        assert self.reshaping is not None
        present = self.cluster.configuration
        learners = [member for member in present.members if not member.votes]
        return (
            self.reshaping.done
            and present.level == LATEST
            and not any(member.replaces for member in present.members)
            # One more than an odd number stands by.
            and len(learners) <= len(present.voters) % 2
        )

    def _scrub(self) -> None:
        """Every row is read once, as a broker's slow background pass would in time; damage is mended."""
        cluster = self.cluster
        if self.nemesis.rotten is None:
            return
        node = cluster.nodes[self.nemesis.rotten]
        if node not in cluster.members:
            return
        for number in range(_SCRUBS):
            cluster.run_until(self._same, _SETTLE_S)
            if not self._found_damage(node):
                return
            cluster.run_for(1.0)
            if number == _SCRUBS // 2 and node.engine is not None:
                # Payload and its index come from other replicas; other rows ask for a new disk, in the log.
                self.nemesis.replace_disk(node)
        self._violate("not-repaired", f"{self.nemesis.rotten} has damaged rows after {_SCRUBS} passes")

    def _found_damage(self, node: SimNode) -> bool:
        engine = node.engine
        if engine is None:
            return True
        node.touched = True
        scrub = Scrub(node.store, engine.repair, rate=1)
        while not scrub.counters.passes:
            scrub.step(0.0)
        return scrub.counters.damaged > 0

    def _same(self) -> bool:
        leader = self.cluster.leader()
        if leader is None or leader.engine is None:
            return False
        last = leader.engine.core.journal.last_index
        for node in self.cluster.members:
            if node.engine is None:
                self.nemesis.operate(node)
                return False
            if node.engine.core.commit_index != last or node.engine.status().visible_index != last:
                return False
        return True

    # -- what goes wrong --------------------------------------------------------------------------

    def _spoilt(self) -> bool:
        """Whether a disk is damaged, or will be: what is stored has to stay on another one."""
        return self.nemesis.rotten is not None or any(fault.kind in _SPOILING for fault in self.plan.faults)

    def _halted(self, node: SimNode, failure: BaseException) -> None:
        if isinstance(failure, RemovedError):
            # Whether it was is known for sure once others have applied it.
            self._removed.append((node.node_id, node.directory))
        elif node.node_id not in self.nemesis.excused:
            self._violate("node-halted", f"{node.node_id} halted without a fault of its disk: {failure!r}")

    def _unhandled(self, loop: str, context: dict[str, object]) -> None:
        error = context.get("exception")
        self._violate("unhandled-error", f"{loop}: {context.get('message')}: {error!r}")

    def _violate(self, promise: str, detail: str) -> None:
        self.violations.append(violation(promise, detail, self.cluster.world.now))

    def abort(self, promise: str, detail: str) -> None:
        """Record why the run cannot go on, and what was found until then."""
        self._violate(promise, detail)
        self.violations += self._met()

    def _fault(self, kind: str, what: str) -> None:
        self.oracle.disturbed()
        self.timeline.note(kind, what)
        self.history.add(Fault(kind, what, self.cluster.world.now))

    def trace(self) -> int:
        encoder = msgspec.json.Encoder()
        trace = self.oracle.trace
        for event in self.history.events:
            trace = zlib.crc32(encoder.encode(event), trace)
        return trace

    def summary(self) -> str:
        kinds: dict[str, int] = {}
        for event in self.history.events:
            if not isinstance(event, Replica | Leader | Fault):
                name = type(event).__name__.lower()
                kinds[name] = kinds.get(name, 0) + 1
        kinds |= {f"store_{method}": count for method, count in self.cluster.bucket.requests.items()}
        return " ".join(f"{name}={count}" for name, count in sorted(kinds.items()))


def run(plan: Plan, sabotage: Sabotage = NONE) -> Outcome:
    """Run a plan to its end and judge it."""
    _prepare()
    began = _SCENARIOS[plan.scenario](plan, sabotage) if plan.scenario else Run(plan, sabotage)

    def report(detail: str) -> None:
        began.violations.append(violation("unhandled-error", detail, began.cluster.world.now))

    loads = GroupLoads()
    try:
        with (
            sabotage.planted(),
            reporting_hidden_errors(report),
            counting_fast_deliveries() as fast_deliveries,
            loads.counting(),
        ):
            try:
                began.execute()
                if not began.violations:
                    # The brokers get the time to raise an alarm about the last entries.
                    began.cluster.run_for(VERDICT_HEARTBEATS * began.cluster.settings.heartbeat)
                    began.violations += differing_hashes(began.cluster)
            except (Divergence, Spinning) as error:
                began.abort("simulation-diverged", str(error))
            except (HoldfastError, ApplyError) as error:
                began.abort("unhandled-error", repr(error))
        return Outcome(
            plan.seed,
            (*unplanted_alarms(began.cluster), *began.violations),
            began.cluster.world.now - BEGIN,
            began.trace(),
            began.summary(),
            began.timeline.render(),
            fast_deliveries[Quiet.group],
            dict(+loads.counts),
        )
    finally:
        began.front.close()
        if gc.get_count()[0] > _GARBAGE:
            gc.collect()


def _prepare() -> None:
    """Collect garbage between runs only, and never look at what was imported."""
    if gc.isenabled():
        gc.disable()
        gc.collect()
        gc.freeze()

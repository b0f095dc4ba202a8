"""Holds what every scenario needs: a run with a second history, or with a second site.

The judges of an ordinary run (``run.py``) assume one log and one site. A scenario brings its clients and
checks instead. Its plan names it, and it is seeded, shrunk and sabotaged like any other run.
"""

from __future__ import annotations

import zlib

from holdfast.chaos.checker import Violation
from holdfast.chaos.sim.checks.promises import violation
from holdfast.chaos.sim.cluster import SimCluster, SimNode
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import Sabotage
from holdfast.chaos.sim.services import Front
from holdfast.chaos.sim.timeline import Timeline
from holdfast.cluster import events
from holdfast.cluster.state.machine import StateMachine


class Scenario:
    """Holds a cluster with services, not started yet, and watches its nodes; subclasses write ``execute``."""

    machine: type[StateMachine] = StateMachine

    def __init__(self, plan: Plan, sabotage: Sabotage) -> None:
        self.plan = plan
        self.cluster = cluster = SimCluster(
            plan.nodes,
            seed=plan.seed,
            settings=plan.engine_settings,
            cures=sabotage.cures,
            machine=self.machine,
            start=False,
            spares=plan.spares or 0,
        )
        self.timeline = Timeline(lambda: cluster.world.now)
        self.violations: list[Violation] = []
        self.front = Front(cluster, on_error=self._unhandled)
        cluster.watch = self

    def execute(self) -> None:
        """Play the plan, and add to ``violations``."""
        raise NotImplementedError

    def violate(self, promise: str, detail: str) -> None:
        """Record that a promise of ``promises.py`` is broken."""
        self.violations.append(violation(promise, detail, self.cluster.world.now))

    def abort(self, promise: str, detail: str) -> None:
        """Record why the run cannot go on."""
        self.violate(promise, detail)

    def trace(self) -> int:
        """Return a checksum that is equal for equal seeds."""
        return zlib.crc32(repr((self.cluster.steps, self.timeline.notes)).encode())

    def summary(self) -> str:
        """Return a line about the run, for people."""
        return f"scenario={self.plan.scenario}"

    # -- cluster.Watch ----------------------------------------------------------------------

    def started(self, node: SimNode) -> None:
        self.timeline.note("start", node.node_id)
        self.front.started(node)

    def crashed(self, node: SimNode) -> None:
        self.timeline.note("down", node.node_id)
        if node.failure is not None:
            self.violate(
                "node-halted", f"{node.node_id} halted without a fault of its disk: {node.failure!r}"
            )
            node.failure = None

    def event(self, node: SimNode, event: object) -> None:
        if isinstance(event, events.RoleChanged):
            self.timeline.note("role", f"{node.node_id} {event.role.name.lower()} in term {event.term}")

    def applying(self, node: SimNode, index: int, entry: bytes) -> None:
        """Check nothing; a subclass may."""

    def turned(self, node: SimNode) -> None:
        """Check nothing; a subclass may."""

    def _unhandled(self, loop: str, context: dict[str, object]) -> None:
        self.violate("unhandled-error", f"{loop}: {context.get('message')}: {context.get('exception')!r}")

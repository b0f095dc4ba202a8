"""Runs the routes on the leader: hands the router what has changed, and proposes its steps."""

from __future__ import annotations

import asyncio
import logging
import math
from collections import defaultdict

from holdfast.cluster.routing.cursor import Step
from holdfast.cluster.routing.events import RouteStepped
from holdfast.cluster.routing.router import CONFLICTS, MAX_STEP_BYTES, Router
from holdfast.common.log_limit import LogLimit
from holdfast.errors import HoldfastError, UnavailableError
from holdfast.rpc.node.watches import Watch
from holdfast.rpc.runtime.leader_jobs import Job
from holdfast.rpc.runtime.node import Node
from holdfast.rpc.runtime.steps import STEP_TIMEOUT_S, Refusals

logger = logging.getLogger(__name__)

#: A route that waits for the archive looks again after this time, unless the fetch wakes the job sooner.
_FETCH_PAUSE_S = 0.25


class Routing(Job):
    """Runs one round of the router each time a source has new records or a step is due."""

    name = "routing"

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self._router = self._new_router()
        self._watch: Watch | None = None
        self._is_fetching = False
        #: The router was last loaded at this term and ``topics_index``.
        self._loaded: tuple[int, int] | None = None
        #: These limit the log to one line a minute for each route and kind of problem.
        self._lines: dict[tuple[str, str], LogLimit] = defaultdict(lambda: LogLimit(1))
        self._refusals = Refusals()

    def follow(self) -> None:
        """Free the router's memory on a broker that no longer leads."""
        if self._loaded is not None:
            self._reset()

    async def run_once(self) -> float:
        """Run one round, and return the seconds until the next one is due."""
        try:
            await self._refresh()
            await self._round()
        except BaseException:
            self._reset()  # The round may be half done, so start again from the stored positions.
            raise
        pause = max(0.0, self._router.due() - self.node.clock.monotonic())
        return min(pause, _FETCH_PAUSE_S) if self._is_fetching else pause

    async def _refresh(self) -> None:
        bridge = self.node.bridge
        progress = bridge.progress
        if self._watch is not None and self._loaded == (progress.term, progress.topics_index):
            self._router.touch(self._watch.take(), bridge.reported_index)
            return
        await bridge.wait_applied(progress.topics_index, STEP_TIMEOUT_S)
        with self.node.store.read() as reader:
            keys = self._router.load(reader, self.node.schemas.get)
        if self._watch is not None:
            self._watch.close()
        self._watch = bridge.watch(keys)
        self._watch.on_touch = self.wake
        # The watch reports every append after the index that is visible now, so the router may read up to
        # that index. But if topics have changed since `load`, the router may not know all its sources. It
        # then reads only up to the index from before `load`, until it is loaded again.
        latest = bridge.progress
        known = latest if latest.topics_index == progress.topics_index else progress
        self._router.touch(keys, known.visible_index)
        self._loaded = progress.term, progress.topics_index
        self._lines.clear()
        self._refusals = Refusals()

    async def _round(self) -> None:
        node, router = self.node, self._router
        while True:
            with node.store.read() as reader:
                if not router.scan(reader, node.clock.monotonic(), node.clock.wall_us(), node.pacer):
                    break
            await node.pacer.wait()
        steps = router.steps(node.clock.monotonic())
        # The engine merges the steps of a round into one log entry.
        await asyncio.gather(*map(self._commit, steps))
        while router.damage:
            await node.bridge.repair(router.damage.pop(), STEP_TIMEOUT_S, needed=True)
        self._is_fetching = router.request_loads(lambda missing: node.loading.request(missing, self.wake))
        node.waiting_routes = router.waiting()
        for name, reason in node.waiting_routes.items():
            self._warn(name, "waits", reason)

    async def _commit(self, step: Step) -> None:
        node = self.node
        try:
            not_before = await self._propose(step)
        except HoldfastError as error:
            # The router retries conflicts silently, so turn repeated conflicts into an error that it shows.
            problem = self._refusals.add(step.op.name, error) if isinstance(error, CONFLICTS) else ""
            cause = UnavailableError(problem, retry_after_ms=0) if problem else error
            self._router.refused(step, cause, node.clock.monotonic())
            return
        self._refusals.reset(step.op.name)
        self._router.stored(step, not_before)
        name, counts, binding = step.op.name, step.op.counts, step.cursor.binding
        if counts.missed:
            self._warn(
                name,
                "missed records",
                f"{counts.missed} expired or were lost from the archive before it read them",
            )
        if counts.errors:
            kept = "are not copied" if binding.dead is None else f"go to {binding.dead.name}"
            self._warn(name, f"has errors, whose records {kept}", counts.last_error)
        if node.events is not None:
            node.events(RouteStepped(name, binding.target.name, step.traced))

    async def _propose(self, step: Step) -> float:
        """Store a step, and return the time until which its target asks the route to pause."""
        node = self.node
        # Only the copies are subject to the limits on publishing. Dead letters are exempt, as those of groups
        # are, because the limits of the dead-letter topic must not stop the route.
        copies = [part for part in step.parts if part[0] != step.cursor.binding.dead]
        # Do not wait until the store shows the step, because the router plans from its positions in memory.
        pause_ms = await node.steps.commit_records(lambda: step.framed, copies, wait=False)
        return node.clock.monotonic() + pause_ms / 1_000 if pause_ms else -math.inf

    def _warn(self, route: str, what: str, why: str) -> None:
        if self._lines[route, what].allows(self.node.clock.monotonic()):
            logger.warning("route %s %s: %s", route, what, why, extra={"route": route})

    def _reset(self) -> None:
        if self._watch is not None:
            self._watch.close()
        self._router, self._watch, self._loaded = self._new_router(), None, None
        self.node.waiting_routes = {}

    def _new_router(self) -> Router:
        node = self.node
        step_bytes = min(MAX_STEP_BYTES, node.limits.max_request_bytes)
        # A TestBus sets `commit_delay` to zero, and then the router does not delay its steps either.
        return Router(node.copy_limits, step_bytes, gathers=node.delivery.commit_delay > 0)

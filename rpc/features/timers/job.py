"""Appends delayed records and the ticks of schedules when they are due."""

from __future__ import annotations

import asyncio
import logging

from holdfast.cluster.state.delays import TIMERS_CHANGED
from holdfast.cluster.timers.events import DelayedDropped, TicksSkipped
from holdfast.cluster.timers.planner import Step, TimerPlanner
from holdfast.cluster.timers.timetable import SECOND_US
from holdfast.common.log_limit import LogLimit
from holdfast.errors import FencedError, HoldfastError, OverloadedError, StorageFullError
from holdfast.rpc.node.steady_clock import SteadyClock
from holdfast.rpc.runtime.leader_jobs import Job
from holdfast.rpc.runtime.node import Node
from holdfast.rpc.runtime.steps import STEP_TIMEOUT_S, Pace, Refusals

logger = logging.getLogger(__name__)

#: The job pauses at most this long, so that it notices a change of the wall clock.
_LOOK_S = 1.0
#: Pauses between steps keep the event loop free, and the minimum pause lets timers share a log entry.
_PACE = Pace(4, minimum_s=0.005)
#: The pause of a topic whose step failed.
_RETRY_MS = 250
#: A large jump of the wall clock is accepted only once it has lasted this long. Waking from sleep causes such
#: a jump.
_JUMP_WAIT_S = 60.0


class Timers(Job):
    """Drives the ``TimerPlanner`` on the leader. A topic that refuses records delays no other topic."""

    name = "timers"

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self._store, self._bridge, self._clock, self._emit = node.store, node.bridge, node.clock, node.events
        self._planner = TimerPlanner()
        self._steady = SteadyClock(_JUMP_WAIT_S)
        self._watch = node.bridge.watch()
        self._planning_s = 0.0
        self._behind = False
        #: The ids of the topics whose current delay has been logged.
        self._late: set[int] = set()
        self._refusals = Refusals()
        self._log_limits = {kind: LogLimit(6) for kind in ("late", "skipped", "dropped")}

    def follow(self) -> None:
        # A follower reads the clock too, so that it already knows of a jump when it becomes the leader.
        self._now_us()
        self._late.clear()
        self._refusals = Refusals()
        self._watch.discard([TIMERS_CHANGED])

    def wake(self) -> None:
        super().wake()
        self._watch.wake()

    async def wait(self, seconds: float) -> None:
        # Skip the pause if a step reached its size limit, because more timers are already due.
        rest = 0.0 if self._behind else _PACE.rest_after(self._planning_s)
        await asyncio.sleep(rest)
        if seconds > rest and not self.woken.is_set():
            await self._watch.wait(min(seconds - rest, _LOOK_S))

    async def run_once(self) -> float:
        """Fire the timers that are due, and return the seconds until the next timer."""
        self._watch.add([TIMERS_CHANGED])
        self._behind = False
        try:
            term = self._bridge.progress.term
            steps = await self._bridge.read_repaired(self._plan, STEP_TIMEOUT_S, needed=True)
            await asyncio.gather(*(self._fire(step, term) for step in steps))
            with self._store.read() as reader:
                return (self._planner.due(reader) - self._now_us()) / SECOND_US
        except HoldfastError as error:
            self._warn("late", "delayed records and ticks cannot be read: %s", error)
        return _LOOK_S

    def _now_us(self) -> int:
        clock = self._clock
        return self._steady.read(clock.wall_us(), clock.monotonic())

    def _plan(self) -> list[Step]:
        began = self._clock.monotonic()
        with self._store.read() as reader:
            steps = self._planner.plan(reader, self._now_us())
        self._planning_s = self._clock.monotonic() - began
        return steps

    async def _fire(self, step: Step, term: int) -> None:
        parts = [(step.topic, step.size, len(step.records))] if step.topic and step.records else []
        try:
            pause_ms = await self.node.steps.commit_records(lambda: self._planner.encode(step), parts, term)
        except FencedError as error:
            # A timer has changed since the plan, and the next plan reads it anew.
            pause_ms, step.problem = 0, self._refusals.add(step.topic_id, error)
        except HoldfastError as error:
            pause_ms = min(error.retry_after_ms, _RETRY_MS) or _RETRY_MS
            if isinstance(error, OverloadedError | StorageFullError) or not error.retriable:
                # Drop the text after the semicolon, which is advice for producers. The job retries by itself.
                step.problem = error.message.partition("; ")[0]
            else:
                step.problem = self._refusals.add(step.topic_id, error) or step.problem
        else:
            self._refusals.reset(step.topic_id)
            self._behind |= step.full
            self._report(step)
            if not step.problem:
                self._late.discard(step.topic_id)
        if step.problem:
            pause_ms = max(pause_ms, _RETRY_MS)
        if step.problem and step.topic_id not in self._late:
            self._late.add(step.topic_id)
            name = step.topic.name if step.topic else step.topic_id
            self._warn("late", "delayed records or ticks of topic %s are late: %s", name, step.problem)
        if pause_ms:
            self._planner.hold(step.topic_id, self._now_us() + pause_ms * 1000)

    def _report(self, step: Step) -> None:
        for event in step.events:
            if isinstance(event, TicksSkipped):
                self._warn("skipped", "schedule %s has skipped ticks that it missed", event.schedule)
            elif isinstance(event, DelayedDropped):
                text = "dropped %d delayed records, because their topic (id %d) was deleted"
                self._warn("dropped", text, event.records, event.topic_id)
            if self._emit is not None:
                self._emit(event)

    def _warn(self, kind: str, text: str, *arguments: object) -> None:
        if self._log_limits[kind].allows(self._clock.monotonic()):
            logger.warning(text, *arguments)

"""Commits and paces the steps of the leader's background work."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import NamedTuple

from holdfast.cluster.compaction.work import Work
from holdfast.cluster.ports import Clock
from holdfast.cluster.results import Completed, Role
from holdfast.errors import (
    AlreadySettledError,
    FailedPreconditionError,
    FencedError,
    HoldfastError,
    NoLeaderError,
    StorageFullError,
    UnavailableError,
    UnknownTopicError,
)
from holdfast.rpc.node.bridge import EngineBridge, unwrap
from holdfast.rpc.runtime.intake import Intake
from holdfast.storage.port import Store
from holdfast.storage.topics import TopicRow
from holdfast.v1 import log_pb2

#: Each wait in a step may take this many seconds, whether for a repair, admission, the log or the store.
STEP_TIMEOUT_S = 10.0
#: After this many refusals in a row, a job warns and pauses the work.
MAX_REFUSALS = 16
#: These refusals mean that the data has changed since the step was planned.
CONFLICTS = (AlreadySettledError, FailedPreconditionError, FencedError, UnknownTopicError)
#: The log counts as busy for this many seconds after it has applied an entry that is not the job's own.
_BUSY_S = 0.5


class Pace(NamedTuple):
    """Makes the pause after a step a multiple of the time that the step took, within bounds."""

    factor: float
    minimum_s: float = 0.0
    maximum_s: float = math.inf

    def rest_after(self, busy_s: float) -> float:
        """Return the seconds to rest after a step that took ``busy_s``."""
        return min(max(self.factor * busy_s, self.minimum_s), self.maximum_s)


class Refusals:
    """Counts the steps that were refused in a row, for each subject of a job, such as a topic or a route."""

    def __init__(self) -> None:
        self._counts: Counter[Hashable] = Counter()

    def add(self, subject: Hashable, error: HoldfastError) -> str:
        """Count a refusal. Return the problem to report from ``MAX_REFUSALS`` on, or else an empty text."""
        self._counts[subject] += 1
        if self._counts[subject] < MAX_REFUSALS:
            return ""
        return f"{MAX_REFUSALS} steps in a row were refused, the last with: {error.message}"

    def reset(self, subject: Hashable) -> None:
        """Forget the refusals of a subject, because its step was stored."""
        self._counts.pop(subject, None)


class StepDriver:
    """Brings the steps of all jobs into the log."""

    def __init__(self, store: Store, bridge: EngineBridge, intake: Intake, clock: Clock) -> None:
        self._store, self._bridge, self._intake, self._clock = store, bridge, intake, clock
        self._seen_index = 0
        self._busy_until = -math.inf

    async def commit(self, framed: bytes, term: int = 0, *, wait: bool = True) -> log_pb2.OpResult:
        """Propose an operation, and return its result.

        Args:
            term: the term in which the step was planned, or 0 if the step is valid in any term.
            wait: wait until the store shows the entry, also of a refused step, so that the next plan sees it.

        Raises:
            HoldfastError: the operation was refused, or its outcome is unknown.
        """
        propose = partial(self._bridge.propose, framed, STEP_TIMEOUT_S, term)
        return await self._result(await self._bridge.preloading(framed, propose), wait)

    async def commit_records(
        self,
        encode: Callable[[], bytes],
        parts: Sequence[tuple[TopicRow, int, int]],
        term: int = 0,
        *,
        wait: bool = True,
    ) -> int:
        """Admit records through ``Intake``, commit them, and return the requested pause in milliseconds.

        Args:
            encode: frames the operation, once the guards have admitted it.
            parts: the guarded topics, each with the bytes and the number of its new records.
        """
        if not parts:
            await self.commit(encode(), term, wait=wait)
            return 0
        sizes = [(topic.name, size) for topic, size, _ in parts]
        ticket = await self._intake.admit(sizes, STEP_TIMEOUT_S, by_job=True)
        try:
            framed, records = encode(), [count for _, _, count in parts]
            done = await self._bridge.preloading(
                framed, partial(ticket.propose, framed, records, STEP_TIMEOUT_S, term)
            )
        finally:
            ticket.release()
        await self._result(done, wait)
        return ticket.pause_ms

    async def drive(self, work: Work, pace: Pace, *, frees_space: bool = False) -> None:
        """Plan, commit and pause until the work is done. A refused step is planned again.

        Args:
            frees_space: the work goes on when the disks are full, and rests only while others write.

        Raises:
            UnavailableError: ``MAX_REFUSALS`` steps in a row were refused.
            HoldfastError: this node does not lead any more, or an operation failed.
        """
        bridge, refusals = self._bridge, Refusals()
        term = bridge.progress.term
        expected: tuple[type[HoldfastError], ...] = (
            (*CONFLICTS, StorageFullError) if frees_space else CONFLICTS
        )
        while not work.done:
            if bridge.progress.role is not Role.LEADER or bridge.progress.term != term:
                raise NoLeaderError("the leader has changed; the new leader continues the work")
            began = self._clock.monotonic()
            framed = await bridge.read_repaired(partial(self._plan, work), STEP_TIMEOUT_S)
            rest_s = pace.rest_after(self._clock.monotonic() - began)
            if framed is not None:
                try:
                    await self.commit(framed, term)
                except expected as error:
                    work.refused(no_room=isinstance(error, StorageFullError))
                    if problem := refusals.add(None, error):
                        raise UnavailableError(problem) from error
                else:
                    work.stored()
                    refusals.reset(None)
            hurries = frees_space and not self._log_is_busy(own_entries=int(framed is not None))
            await asyncio.sleep(0 if hurries else rest_s)

    def _plan(self, work: Work) -> bytes | None:
        with self._store.read() as reader:
            return work.step(reader)

    async def _result(self, done: Completed, wait: bool) -> log_pb2.OpResult:
        if wait:
            await self._bridge.wait_applied(done.index, STEP_TIMEOUT_S)
        return unwrap(done)[0]

    def _log_is_busy(self, own_entries: int) -> bool:
        now, index = self._clock.monotonic(), self._bridge.progress.applied_index
        if index > self._seen_index + own_entries:
            self._busy_until = now + _BUSY_S
        self._seen_index = index
        return now < self._busy_until

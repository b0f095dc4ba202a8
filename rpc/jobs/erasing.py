"""Carries out the running erasures."""

from __future__ import annotations

import asyncio
import logging
import math

from holdfast.cluster.erasure.events import RecordsErased
from holdfast.cluster.erasure.search import Search
from holdfast.cluster.state.erase import progress_of_erasure
from holdfast.errors import FailedPreconditionError, FencedError, HoldfastError, UnknownTopicError
from holdfast.rpc.jobs.leader_jobs import Job
from holdfast.rpc.node.bridge import unwrap
from holdfast.storage import erasures

logger = logging.getLogger(__name__)

_TIMEOUT_S = 10.0


class Erasing(Job):
    """Gives each running erasure a step in turn, until all have finished."""

    name = "erase"

    async def run_once(self) -> float:
        """Run the erasures. One that fails does not hold up the others; its error is raised at the end."""
        failed: dict[int, HoldfastError] = {}
        while numbers := [number for number in self._running() if number not in failed]:
            for number in numbers:
                try:
                    await self._step(number)
                except (FencedError, FailedPreconditionError, UnknownTopicError) as error:
                    logger.debug(
                        "erasure %d repeats a step, because the data changed meanwhile: %s", number, error
                    )
                except HoldfastError as error:
                    failed[number] = error
        if failed:
            raise next(iter(failed.values()))
        return math.inf

    def _running(self) -> list[int]:
        if not self.node.leader.leads:
            return []
        with self.node.store.read() as reader:
            return erasures.running(reader)

    async def _step(self, number: int) -> None:
        node, bridge = self.node, self.node.bridge
        term = bridge.progress.term
        with node.store.read() as reader:
            search = Search.of_stored(reader, number)

        def advance() -> bool:
            with node.store.read() as reader:
                return search.advance(reader)

        while True:
            began = node.clock.monotonic()
            if await bridge.read_repaired(advance, _TIMEOUT_S):
                break
            # The search leaves at least half of the event loop's time to clients.
            await asyncio.sleep(node.clock.monotonic() - began)
        done = await bridge.propose(search.encode(node.clock.wall_us()), _TIMEOUT_S, term)
        await bridge.wait_applied(done.index, _TIMEOUT_S)
        unwrap(done)
        self._report(search)

    def _report(self, search: Search) -> None:
        step, emit = search.step, self.node.events
        if search.topic and emit is not None:
            emit(RecordsErased(search.topic, step.records + len(step.delayed)))
        with self.node.store.read() as reader:
            progress = progress_of_erasure(reader, step.number)
        if progress is not None and progress.finished_at:
            text = "erasure %d has removed %d records and %d delayed records"
            logger.info(text, step.number, progress.records, progress.delayed)

"""Carries out the running erasures."""

from __future__ import annotations

import logging
import math

from holdfast.cluster.erasure.events import RecordsErased
from holdfast.cluster.erasure.object_order import ObjectOrder
from holdfast.cluster.erasure.search import Search
from holdfast.cluster.ports import Clock
from holdfast.cluster.state.erase import progress_of_erasure
from holdfast.errors import HoldfastError, UnavailableError
from holdfast.rpc.features.archive.engine import Archive
from holdfast.rpc.features.archive.object_search import ObjectSearch
from holdfast.rpc.features.archive.purging import purge
from holdfast.rpc.runtime.leader_jobs import Job
from holdfast.rpc.runtime.node import Node
from holdfast.rpc.runtime.steps import CONFLICTS, Pace, Refusals
from holdfast.storage import archive, erasures
from holdfast.storage.port import Reader

logger = logging.getLogger(__name__)

#: The search leaves at least half of the event loop's time to clients.
_PACE = Pace(1)
#: A search stores its position after this many seconds. Callers give up on an erasure that seems to stand
#: still, and a step's usual number of batches can take minutes on a slow disk.
_PROGRESS_S = 2.0


class _NextStep:
    """Presents the next step of an erasure as ``Work``. A refused step is searched for again.

    Attributes:
        needs_archive: the step is ready but not proposed, because the archive has to be changed first.
    """

    def __init__(self, number: int, clock: Clock, objects: ObjectOrder) -> None:
        self._number, self._clock, self._objects = number, clock, objects
        self._due = clock.monotonic() + _PROGRESS_S
        self.search: Search | None = None
        self.done = self.needs_archive = False

    def step(self, reader: Reader) -> bytes | None:
        if self.search is None:
            # An earlier step, whose outcome was unknown, may have finished the erasure.
            if self._number not in erasures.running(reader):
                self.done = True
                return None
            self.search = Search.of_stored(reader, self._number)
            self.search.objects = self._objects
        is_ready = self.search.advance(reader)
        # A step that collects chunks is not cut short, because each such step uploads an object.
        if not is_ready and (self.search.chunks or self._clock.monotonic() < self._due):
            return None
        purges = self.search.purged_topics and archive.read_location(reader) is not None
        # Before purging the archive, `stop_before_end` makes a step that only stores the search's position.
        # Otherwise each retry of the purge would repeat the search.
        if self.search.chunks or (purges and not self.search.stop_before_end()):
            self.done = self.needs_archive = True
            return None
        return self.search.encode(self._clock.wall_us())

    def stored(self) -> None:
        self.done = True

    def refused(self, *, no_room: bool = False) -> None:
        self.search = None


class Erasing(Job):
    """Gives each running erasure a step in turn, until all have finished."""

    name = "erase"

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        #: This maps (erasure, term) to the archive's next object number at the purge's first attempt. The
        #: purge ignores later objects, or uploads that keep failing would hold up the erasure forever.
        self._clean_from: dict[tuple[int, int], int] = {}
        self._objects: dict[int, ObjectSearch] = {}

    async def run_once(self) -> float:
        """Run the erasures. One that fails does not hold up the others; its error is raised at the end."""
        failed: dict[int, HoldfastError] = {}
        while numbers := [number for number in self._running() if number not in failed]:
            for number in numbers:
                try:
                    await self._step(number)
                except HoldfastError as error:
                    failed[number] = error
                    self.node.waiting_erasures[number] = error.message
                else:
                    self.node.waiting_erasures.pop(number, None)
        self._objects = {number: each for number, each in self._objects.items() if number in failed}
        # Forget the erasures that failed only in earlier runs. Such an erasure may have finished after all,
        # if its error left the step's outcome unknown.
        self.node.waiting_erasures = {number: error.message for number, error in failed.items()}
        if failed:
            raise next(iter(failed.values()))
        return math.inf

    def follow(self) -> None:
        self.node.waiting_erasures.clear()
        self._clean_from.clear()
        self._objects.clear()

    def _running(self) -> list[int]:
        if not self.node.leader.leads:
            return []
        with self.node.store.read() as reader:
            return erasures.running(reader)

    async def _step(self, number: int) -> None:
        refusals, term = Refusals(), self.node.bridge.progress.term
        objects = self._objects.setdefault(number, ObjectSearch(self.node, number, _PACE, self._report))
        try:
            if await objects.advance(term):
                return
        except (HoldfastError, TimeoutError) as error:
            # The search of whole archive objects has failed, so fall back to the ordinary step below. That
            # step removes the records that it can reach, and fails if the cause persists.
            logger.debug("erasure %d takes a step without whole objects: %r", number, error)
        while True:
            work = _NextStep(number, self.node.clock, objects.order)
            await self.node.steps.drive(work, _PACE)
            if work.search is None:
                return
            try:
                if work.needs_archive:
                    await self._commit_with_archive(work.search, term)
            except CONFLICTS as error:
                if problem := refusals.add(number, error):
                    raise UnavailableError(problem) from error
            else:
                self._clean_from.pop((number, term), None)
                self._report(work.search)
                return

    async def _commit_with_archive(self, search: Search, term: int) -> None:
        """Upload a step's new chunks, or purge the archive before the last step, and commit the step."""
        node = self.node
        if search.chunks:
            async with node[Archive].new_object(search.step.topic_id) as target:
                search.swap(await node[Archive].upload(target, search.chunks.pack()))
                await node.steps.commit(search.encode(node.clock.wall_us()), term)
        else:
            with node.store.read() as reader:
                clean_from = self._clean_from.setdefault(
                    (search.step.number, term), archive.next_number(reader)
                )
            if warning := await purge(node, search.purged_topics, clean_from):
                logger.warning("erasure %d: %s", search.step.number, warning)
                node.erasure_warnings.append((search.step.number, warning))
            await node.steps.commit(search.encode(node.clock.wall_us()), term)

    def _report(self, search: Search) -> None:
        step, emit = search.step, self.node.events
        if search.topic and emit is not None:
            emit(RecordsErased(search.topic, step.records + len(step.delayed)))
        with self.node.store.read() as reader:
            progress = progress_of_erasure(reader, step.number)
        if progress is not None and progress.finished_at:
            text = "erasure %d has removed %d records and %d delayed records"
            logger.info(text, step.number, progress.records, progress.delayed)

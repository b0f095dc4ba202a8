"""Runs the repairs of routes on the leader, a part in each call. Only memory holds their progress."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from typing import NamedTuple

from holdfast.cluster.change_trail import kept_since_us
from holdfast.cluster.routing.census import Census
from holdfast.cluster.routing.cursor import Binding
from holdfast.cluster.routing.events import RouteStepped
from holdfast.cluster.routing.repair import RepairCursor
from holdfast.cluster.routing.router import MAX_STEP_BYTES
from holdfast.cluster.routing.rule import Rule
from holdfast.cluster.routing.source import Key, Sources
from holdfast.cluster.state.route_view import StoredRoute, find_route, progress_of, repair_ended
from holdfast.errors import OverloadedError, StaleGroupError, UnavailableError
from holdfast.headers import LATE
from holdfast.rpc.access.audit import AuditEvent
from holdfast.rpc.runtime.node import Node
from holdfast.rpc.runtime.steps import STEP_TIMEOUT_S, Pace
from holdfast.storage import topics
from holdfast.storage.archive import NotLoadedError
from holdfast.v1 import log_pb2
from holdfast.v1 import routes_pb2 as pb

#: A call returns its progress after this many seconds or turns.
_CALL_S, _CALL_TURNS = 1.0, 400
#: The leader holds at most this many repairs and previews, each for this long after its last call.
_MAX_REPAIRS, _IDLE_S = 16, 20.0
#: While others write to the log, and for ``_BUSY_S`` afterwards, a repair rests after each turn.
_PACE, _BUSY_S = Pace(8.0, maximum_s=2.0), 0.1
_WHOLE_LOG = 1 << 62


class Start(NamedTuple):
    """Holds the first offset of a route or a repair in each source partition, and what to tell the caller."""

    offsets: Mapping[Key, int]
    missed: int
    warnings: Sequence[str] = ()


class Repair:
    """Takes one census and then copies what is missing. After any failure, only a new one is safe."""

    def __init__(
        self, node: Node, route: StoredRoute, census: Census, start: Start, request: pb.RepairRouteRequest
    ) -> None:
        self._node, self._route, self._census, self._start = node, route, census, start
        self._id, self._dry_run = request.repair_id, request.dry_run
        self._term = node.bridge.progress.term
        self._cursor: RepairCursor | None = None
        self._sources = Sources()
        self._is_done = False
        self._seen_index = node.bridge.progress.applied_index
        self._busy_until = self._not_before = -math.inf

    def is_current(self) -> bool:
        """Tell whether the leader, the route and its topics are those that the census was taken for."""
        binding = self._census.binding
        with self._node.store.read() as reader:
            return (
                self._node.bridge.progress.term == self._term
                and find_route(reader, self._route.name) == self._route
                and (self._dry_run or progress_of(reader, self._route.name).repair.at == binding.generation)
                and all(topics.read(reader, each.id) == each for each in (binding.target, *binding.sources))
            )

    async def run(self, seconds: float) -> pb.RepairRouteResponse:
        """Work for a while, and return the progress."""
        node, left, first = self._node, self._node.countdown(seconds), self._position

        def is_over() -> bool:
            # A call that had got nowhere would leave the next one to download the same chunks again.
            return not left() and self._position != first

        for _ in range(_CALL_TURNS):
            if (pause := self._not_before - node.clock.monotonic()) > 0:
                await asyncio.sleep(min(pause, seconds_left := left()))
                if pause > seconds_left:
                    break
            await node.pacer.wait()
            if await self._load_and_turn(is_over):
                await self._commit()
            if self._is_done or not left():
                break
        self._sources.clear()
        return self._progress()

    @property
    def _position(self) -> Hashable:
        return self._census.position, self._cursor and self._cursor.position

    async def _load_and_turn(self, is_over: Callable[[], bool]) -> bool:
        """Run ``_turn``, and load what it lacks until the call is over."""
        clock = self._node.clock
        began: float | None = None

        def attempt() -> bool:
            nonlocal began
            began = clock.monotonic() if began is None else began
            try:
                return self._turn()
            except NotLoadedError as miss:
                # A turn can need many downloads, and a call that times out loses the repair's progress.
                if is_over():
                    return False
                # Only a wait for the broker's own disk counts as work, because publishes need that disk too.
                if not miss.is_local:
                    self._rest(began)
                    began = None
                raise

        is_due = await self._node.bridge.read_repaired(attempt, STEP_TIMEOUT_S)
        assert began is not None
        self._rest(began)
        return is_due

    def _turn(self) -> bool:
        """Work until the budget is spent, and tell whether the draft is due."""
        node, census = self._node, self._census
        with node.store.read() as reader:
            if self._cursor is None:
                if census.advance(reader, node.clock.wall_us(), node.pacer):
                    step_bytes = min(MAX_STEP_BYTES, node.limits.max_request_bytes)
                    self._cursor = RepairCursor(reader, census, step_bytes)
                return False
            cursor = self._cursor
            # Read new erasures only before a draft begins, because a step vouches for all its copies.
            if not cursor.draft.reached and not census.erased.load(reader, census.since, node.pacer):
                return False
            self._sources.begin()
            cursor.turn(reader, self._sources, _WHOLE_LOG, 0.0, node.clock.wall_us(), node.pacer)
            return cursor.draft.is_full or not cursor.has_work(_WHOLE_LOG)

    async def _commit(self) -> None:
        node, cursor = self._node, self._cursor
        assert cursor is not None
        if cursor.draft.records and not self._dry_run:
            self._check_current()
            began = node.clock.monotonic()
            step = cursor.step()
            try:
                pause_ms = await node.steps.commit_records(lambda: step.framed, step.parts, self._term)
            except StaleGroupError:
                self._check_current()
                cursor.rewind()  # An erase has begun, so the draft may hold its keys.
                return
            finally:
                # Applying a large step holds up publishes too, so its whole time counts as work.
                self._seen_index += 1
                self._rest(began)
            self._not_before = max(self._not_before, node.clock.monotonic() + pause_ms / 1_000)
            if node.events is not None:
                node.events(RouteStepped(self._route.name, cursor.binding.target.name, step.traced))
        cursor.stored()
        self._is_done = not cursor.has_work(_WHOLE_LOG)

    def _check_current(self) -> None:
        if self.is_current():
            return
        with self._node.store.read() as reader:
            if progress_of(reader, self._route.name).repair.id != self._id:
                raise repair_ended(self._route.name)
        raise UnavailableError(f"the repair of route {self._route.name!r} must begin again; retry this call")

    def _rest(self, began: float) -> None:
        now, index = self._node.clock.monotonic(), self._node.bridge.progress.applied_index
        if index > self._seen_index:
            self._busy_until = now + _BUSY_S
        self._seen_index = index
        if now < self._busy_until:
            self._not_before = max(self._not_before, now) + _PACE.rest_after(now - began)

    def _progress(self) -> pb.RepairRouteResponse:
        census, answer = self._census, pb.RepairRouteResponse(copied=self._census.marked)
        if self._cursor is not None:
            answer.CopyFrom(self._cursor.found)
            answer.read = self._cursor.read
        answer.present -= min(answer.present, census.marked)
        answer.read += census.read
        answer.total = census.total + sum(len(span.offsets) for span in census.spans.values())
        answer.missed += self._start.missed
        answer.warnings.extend(self._start.warnings)
        answer.undoes_withdrawal = bool(answer.copied) and census.has_withdrawn
        answer.done = self._is_done
        return answer


class Repairs:
    """Keeps each repair between the calls of its client."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._idle: dict[Hashable, tuple[Repair, asyncio.TimerHandle]] = {}
        self._running = 0
        node.count_repairs = self._count

    def _count(self) -> int:
        return self._running + len(self._idle)

    async def advance(
        self,
        request: pb.RepairRouteRequest,
        route: StoredRoute,
        resolve: Callable[[], Awaitable[Start]],
        event: AuditEvent,
        timeout: float,
    ) -> pb.RepairRouteResponse:
        """Continue a repair, or begin it if this broker does not hold it.

        Raises:
            FailedPreconditionError: the target cannot tell what it had, or another call has ended the repair.
            OverloadedError: too many repairs run.
        """
        key = request.name, request.repair_id, request.dry_run
        # A call takes its repair out, so neither a failed call nor a concurrent retry continues it.
        repair = self._take(key)
        if self._count() >= _MAX_REPAIRS:
            raise OverloadedError(f"{_MAX_REPAIRS} repairs and previews of routes run; wait for one to end")
        self._running += 1
        try:
            if repair is None or not repair.is_current():
                repair = await self._begin(request, route, await resolve(), event, timeout)
            answer = await repair.run(min(_CALL_S, timeout / 4))
        finally:
            self._running -= 1
        if not answer.done:
            self._take(key)
            self._idle[key] = repair, asyncio.get_running_loop().call_later(_IDLE_S, self._take, key)
        return answer

    def _take(self, key: Hashable) -> Repair | None:
        if key not in self._idle:
            return None
        repair, expiry = self._idle.pop(key)
        expiry.cancel()
        return repair

    async def _begin(
        self,
        request: pb.RepairRouteRequest,
        route: StoredRoute,
        start: Start,
        event: AuditEvent,
        timeout: float,
    ) -> Repair:
        node, name, generation = self._node, route.name, 0
        if not request.dry_run:
            with node.store.read() as reader:
                progress, is_changed = progress_of(reader, name), find_route(reader, name) != route
            is_known = progress.repair.id == request.repair_id
            if is_changed or (request.continues and not is_known):
                raise repair_ended(name)
            # Each claim gets the next number, so two attempts of one repair never hold the same.
            number = progress.repair.number + 1
            op = log_pb2.RepairRouteOp(name=name, generation=progress.generation)
            op.claim.id, op.claim.number = request.repair_id, number
            await node.submit(log_pb2.Op(repair_route=op), timeout, None if is_known else event)
        with node.store.read() as reader:
            if not request.dry_run:
                claim = progress_of(reader, name).repair
                if claim.id != request.repair_id:
                    raise repair_ended(name)
                if claim.number != number:
                    raise UnavailableError(f"a later attempt has begun the repair of route {name!r} again")
                generation = claim.at
            if find_route(reader, name) != route:
                raise repair_ended(name)
            existing = {topic.name: topic for topic in topics.scan(reader)}
            definition, sources = route.definition, tuple(route.sources(existing.values()))
            target = existing[definition.target]
            rule = Rule(name, definition, target, node.copy_limits, sources, node.schemas.get(reader, target))
            binding = Binding(generation, sources, target, existing.get(definition.dead_letter_topic))
            mark = LATE, b"%016x" % request.repair_id
            trail_since_us = kept_since_us(reader, node.clock.wall_us(), is_secure=node.is_secure)
            census = Census(reader, route, rule, binding, start.offsets, mark, trail_since_us)
        return Repair(node, route, census, start, request)

"""Plans the steps of all routes for a leader. It is handed readers and times, and does no I/O."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterable

from holdfast.cluster.routing.cursor import Binding, Cursor, Step
from holdfast.cluster.routing.rule import Rule
from holdfast.cluster.routing.source import Key, Sources
from holdfast.cluster.state.route_view import NO_SOURCE, progress_of, scan_routes
from holdfast.cluster.topic_schema import SchemaSource, load_schema
from holdfast.conditions.budget import TURN_WORK, Budget
from holdfast.errors import HoldfastError, InvalidArgumentError, StaleGroupError, UnknownTopicError
from holdfast.records import DEFAULT_LIMITS, BatchLimits
from holdfast.storage import topics
from holdfast.storage.archive import Missing, NotLoadedError
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Reader

MAX_STEP_BYTES = 4 << 20
#: The routes take turns at reading. A round ends after this many turns each, or when their planned copies
#: reach ``_ROUND_BYTES``.
_ROUND_TURNS = 48
_ROUND_BYTES = 32 << 20
#: A step that appends nothing is delayed by ``_QUIET_S`` seconds, plus ``_QUIET_PER_ROUTE_S`` for each route.
_QUIET_S, _QUIET_PER_ROUTE_S = 0.1, 0.002
#: After a round with this much work, the router pauses so that records accumulate. Many small steps would
#: slow down publishing.
_BUSY_WORK, _GATHER_S = TURN_WORK, 0.05
#: After the target refuses a step, the route retries after this many seconds, unless the error names a delay.
_RETRY_S = 1.0
_CONFLICT_RETRY_S = 0.01
#: These refusals mean that the route or a topic has changed since the step was planned.
CONFLICTS = (StaleGroupError, UnknownTopicError)


class Router:
    """Runs all routes in rounds: ``scan`` until it returns False, then propose and report all ``steps``.

    Args:
        limits: the broker's limits of records.
        gathers: False: steps that append nothing are not delayed, for tests in virtual time.

    Attributes:
        damage: damaged rows that routes wait for; the caller has them repaired and removes them.
    """

    def __init__(
        self,
        limits: BatchLimits = DEFAULT_LIMITS,
        max_step_bytes: int = MAX_STEP_BYTES,
        *,
        gathers: bool = True,
    ) -> None:
        self.damage: list[DamagedRowError] = []
        #: The routes that wait for an archived chunk.
        self._cold: dict[Cursor, Missing] = {}
        self._limits = limits
        self._max_step_bytes = max_step_bytes
        self._gathers = gathers
        self._cursors: dict[str, Cursor] = {}
        self._by_topic: dict[int, list[Cursor]] = {}
        self._unusable: dict[str, str] = {}
        self._sources = Sources()
        self._horizon = 0
        #: The routes of this round, each with the number of turns that it has left.
        self._round: deque[tuple[Cursor, int]] | None = None
        self._round_bytes = self._round_work = 0
        self._gather_until = -math.inf

    def load(self, reader: Reader, schema_of: SchemaSource = load_schema) -> set[Key]:
        """Read the routes and their topics between two rounds, and return the partitions to ``touch``."""
        cursors: dict[str, Cursor] = {}
        unusable: dict[str, str] = {}
        routes = list(scan_routes(reader))
        existing = {topic.name: topic for topic in topics.scan(reader)} if routes else {}
        for route in routes:
            # The target exists, because the state machine refuses to delete a topic that a route appends to.
            target, dead = existing[route.definition.target], existing.get(route.definition.dead_letter_topic)
            generation = progress_of(reader, route.name).generation
            binding = Binding(generation, tuple(route.sources(existing.values())), target, dead)
            cursor = self._cursors.get(route.name)
            try:
                if cursor is None or cursor.binding != binding:
                    schema = schema_of(reader, target)
                    rule = Rule(route.name, route.definition, target, self._limits, binding.sources, schema)
                    cursor = Cursor(rule, binding, self._max_step_bytes)
                cursors[route.name] = cursor
                if not binding.sources:
                    unusable[route.name] = NO_SOURCE
            except InvalidArgumentError as error:
                unusable[route.name] = f"this broker cannot compile the route: {error}"
        self._cursors, self._unusable, self._by_topic = cursors, unusable, {}
        read = {}
        for cursor in cursors.values():
            for topic in cursor.binding.sources:
                self._by_topic.setdefault(topic.id, []).append(cursor)
                read[topic.id] = topic.partitions
        return {(topic_id, number) for topic_id, count in read.items() for number in range(count)}

    def touch(self, keys: Iterable[Key], horizon: int) -> None:
        """Note partitions that have new records.

        Args:
            horizon: every append up to this log index is visible and has been reported. Routes read no
                further, or a record could pass an earlier one whose partition has not been reported yet.
        """
        self._horizon = max(self._horizon, horizon)
        for key in keys:
            for cursor in self._by_topic.get(key[0], ()):
                cursor.touch(key)

    def scan(self, reader: Reader, now: float, now_us: int, budget: Budget) -> bool:
        """Give routes their turns until the budget is spent, and tell whether the round has more turns.

        Args:
            now: the monotonic time, in seconds.
            now_us: the wall time, for dead letters.
        """
        if now < self._gather_until:
            return False
        if self._round is None:
            self._cold.clear()
            ready = [cursor for cursor in self._cursors.values() if self._may_read(cursor, now)]
            self._round = deque((cursor, _ROUND_TURNS) for cursor in ready)
        self._sources.begin()
        while self._round and self._round_bytes < _ROUND_BYTES:
            if budget.is_spent:
                return True
            cursor, turns = self._round.popleft()
            before, left = cursor.draft.bytes, budget.left
            try:
                cursor.turn(reader, self._sources, self._horizon, now, now_us, budget)
            except DamagedRowError as error:
                self.damage.append(error)
                cursor.waiting_reason, cursor.not_before = error.message, now + _RETRY_S
            except NotLoadedError as miss:
                self._cold[cursor] = miss.missing
            self._round_work += left - budget.left
            self._round_bytes += cursor.draft.bytes - before
            if turns > 1 and self._may_read(cursor, now):
                self._round.append((cursor, turns - 1))
        return False

    def steps(self, now: float) -> list[Step]:
        """End the round, and return the steps to propose. Each needs a call of ``stored`` or ``refused``."""
        due = [cursor for cursor in self._cursors.values() if self._store_at(cursor) <= now]
        # Move the routes that are served now to the back, so that a round that ends early starves no route.
        for cursor in due:
            self._cursors[cursor.rule.name] = self._cursors.pop(cursor.rule.name)
        if not any(cursor.has_work(self._horizon) for cursor in self._cursors.values()):
            self._sources.clear()
            if self._gathers and self._round_work >= _BUSY_WORK:
                self._gather_until = now + _GATHER_S
        self._round, self._round_bytes, self._round_work = None, 0, 0
        return [cursor.step() for cursor in due]

    def stored(self, step: Step, not_before: float = -math.inf) -> None:
        """Note that a step is in the log. ``not_before`` is the end of a pause that the target asks for."""
        step.cursor.stored()
        step.cursor.not_before = max(step.cursor.not_before, not_before)

    def refused(self, step: Step, error: HoldfastError, now: float) -> None:
        """Note that a step was refused, or that its outcome is unknown. The route reads its records again."""
        cursor = step.cursor
        if isinstance(error, CONFLICTS):
            cursor.waiting_reason, cursor.not_before = "", now + _CONFLICT_RETRY_S
        else:
            # Drop the text after the semicolon, which is advice for producers. A route retries by itself.
            cursor.waiting_reason = error.message.partition("; ")[0]
            cursor.not_before = now + (error.retry_after_ms / 1_000 or _RETRY_S)
        cursor.rewind()

    def request_loads(self, request: Callable[[Missing], HoldfastError | None]) -> bool:
        """Ask for the cold or archived rows that routes wait for, and tell whether there are any.

        Args:
            request: has them loaded, and returns the error if that has just failed.
        """
        for cursor, missing in self._cold.items():
            if (error := request(missing)) is not None:
                cursor.waiting_reason = error.message
        return bool(self._cold)

    def due(self) -> float:
        """Return the monotonic time of the next round; infinity: none is needed before the next ``touch``."""
        cursors = self._cursors.values()
        reads = [max(each.not_before, self._gather_until) for each in cursors if self._has_work(each)]
        return min([*reads, *map(self._store_at, cursors)], default=math.inf)

    def waiting(self) -> dict[str, str]:
        """Return the reason for each route that waits."""
        found = {
            name: cursor.waiting_reason for name, cursor in self._cursors.items() if cursor.waiting_reason
        }
        return found | self._unusable

    def _may_read(self, cursor: Cursor, now: float) -> bool:
        return cursor.not_before <= now and not cursor.draft.is_full and self._has_work(cursor)

    def _has_work(self, cursor: Cursor) -> bool:
        return cursor not in self._cold and cursor.has_work(self._horizon)

    def _store_at(self, cursor: Cursor) -> float:
        if cursor.draft.records or cursor.draft.is_full or not self._gathers:
            return cursor.unstored_since
        return cursor.unstored_since + _QUIET_S + _QUIET_PER_ROUTE_S * len(self._cursors)

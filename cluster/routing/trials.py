"""Tries routes without copying anything: on a sample record, or on the latest records of a topic."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from heapq import heapify, heappop, heappush, heapreplace

from holdfast.cluster.delivery.dead_letters.record_format import Plain, column
from holdfast.cluster.log_cursor import read_decoded
from holdfast.cluster.routing.rule import Rule
from holdfast.cluster.state.route_view import StoredRoute
from holdfast.cluster.topic_schema import load_schema
from holdfast.conditions import EvaluationError
from holdfast.conditions.budget import Budget, Evaluator, UnfinishedError
from holdfast.records import BatchLimits, DecodedBatch
from holdfast.storage import partitions, topics
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.port import Reader
from holdfast.storage.retries import cut
from holdfast.storage.topics import TopicRow
from holdfast.text.places import format_place
from holdfast.v1 import routes_pb2

_MAX_VERDICTS = 1_000
_MAX_EXAMPLES = 5
#: A trial goes back through a partition by this many records at a time.
_STEP = 500
#: The work of looking at a batch and at a record, and the bytes of a value that cost one more unit.
_BATCH_WORK, _RECORD_WORK, _BYTES_PER_WORK = 100, 40, 256


class Explanation:
    """Works out what each route would do with a record, and then with its copies, up to 1,000 verdicts.

    Attributes:
        verdicts: those that were found so far.
    """

    def __init__(self, routes: Sequence[StoredRoute], topic: str, record: Plain, limits: BatchLimits) -> None:
        self.verdicts: list[routes_pb2.RouteVerdict] = []
        self._routes = routes
        self._limits = limits
        self._waiting = deque((route, topic, record) for route in routes if route.reads(topic))

    def step(self, reader: Reader, evaluator: Evaluator) -> bool:
        """Add the next verdict; return False if none was left.

        Raises:
            UnfinishedError: an expression needs more turns.
        """
        waiting = self._waiting
        if not waiting or len(self.verdicts) == _MAX_VERDICTS:
            return False
        route, topic, record = waiting[0]
        definition = route.definition
        source, target = topics.find(reader, topic), topics.find(reader, definition.target)
        schema = None if target is None else load_schema(reader, target)
        rule = Rule(route.name, definition, target, self._limits, filter(None, [source]), schema)
        verdict = routes_pb2.RouteVerdict(route=route.name, topic=topic, where=definition.where)
        try:
            copy = rule.judge(topic, record, evaluator)
        except EvaluationError as error:
            verdict.error, verdict.target, copy = cut(str(error)), definition.dead_letter_topic, None
        if copy is not None:
            verdict.matches, verdict.target, verdict.key = True, definition.target, copy.key
            copy = Plain(copy.key, copy.value, copy.timestamp_us, (*copy.headers, rule.header(topic, 0, 0)))
            if len(self.verdicts) + len(waiting) < _MAX_VERDICTS:
                waiting += [
                    (each, verdict.target, copy) for each in self._routes if each.reads(verdict.target)
                ]
        waiting.popleft()
        self.verdicts.append(verdict)
        return True


class Trial:
    """Judges the latest records of a topic, newest first, in steps that are short enough for an event loop.

    Attributes:
        result: the counts so far.
    """

    def __init__(self, reader: Reader, topic: TopicRow, rule: Rule, last: int) -> None:
        self.result = routes_pb2.TestRouteResponse()
        self._topic = topic
        self._rule = rule
        self._left = last
        self._evaluator = Evaluator()
        #: Records that were read and are not judged yet, with their partitions and offsets.
        self._unjudged: deque[tuple[Plain, int, int]] = deque()
        self._errors: set[str] = set()
        self._decoded: tuple[IndexRow, DecodedBatch] | None = None
        #: This heap has one item for each partition: the negated append time of its last unread record, the
        #: partition's number, and the offset after that record.
        self._ends = [
            (-state.last_append_us, number, state.next_offset)
            for _, number, state in partitions.scan_states(reader, topic.id)
        ]
        heapify(self._ends)

    def step(self, reader: Reader, budget: Budget) -> bool:
        """Judge records until the budget is spent, and tell whether more are left.

        Raises:
            DamagedRowError: a batch is damaged on this node; the next step begins with it.
        """
        while self._evaluator.resume(budget):
            if self._unjudged:
                with suppress(UnfinishedError):
                    self._judge(*self._unjudged[0])
                    record, _, _ = self._unjudged.popleft()
                    budget.spend(_RECORD_WORK + len(record.value) // _BYTES_PER_WORK)
            elif self._ends and self._left:
                self._read(reader)
                budget.spend(_BATCH_WORK)
            else:
                return False
        return True

    def _read(self, reader: Reader) -> None:
        """Read the newest records that were not read yet, from one batch."""
        _, number, end = self._ends[0]
        row = partitions.index_at(reader, self._topic.id, number, end - 1)
        if row is None:  # The partition is empty, or retention has removed the rest.
            heappop(self._ends)
            return
        if row.is_hole:
            heapreplace(self._ends, (-row.append_time_us, number, row.base_offset))
            return
        if self._decoded is None or self._decoded[0] != row:
            self._decoded = row, read_decoded(reader, row)
        first = max(row.base_offset, end - min(self._left, _STEP))
        before = partitions.index_at(reader, self._topic.id, number, first - 1)
        for offset in range(first, end):
            if not row.is_removed(offset):
                self._unjudged.append((column(self._decoded[1], offset - row.base_offset), number, offset))
                self._left -= 1
        heappop(self._ends)
        if before is not None:
            heappush(self._ends, (-before.append_time_us, number, first))

    def _judge(self, record: Plain, partition: int, offset: int) -> None:
        self._evaluator.partition, self._evaluator.offset = partition, offset
        try:
            if self._rule.judge(self._topic.name, record, self._evaluator) is None:
                self.result.others += 1
            else:
                self.result.matches += 1
        except EvaluationError as error:
            self.result.errors += 1
            text = cut(str(error))
            if len(self._errors) < _MAX_EXAMPLES and text not in self._errors:
                self._errors.add(text)
                self.result.examples.append(f"{format_place(self._topic.name, partition, offset)}: {text}")

"""Turns the timers that are due into operations. It does no I/O and reads no clock."""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass, field

from holdfast.cluster.commands import encode_op
from holdfast.cluster.state.schedules import find_schedule
from holdfast.cluster.timers.events import DelayedDropped, TicksSkipped, TimersFired
from holdfast.cluster.timers.timetable import SECOND_US, due_ticks
from holdfast.errors import InvalidArgumentError
from holdfast.headers import SCHEDULE
from holdfast.records import encode_batch, partition_for
from holdfast.storage import delayed, ticks, topics
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow
from holdfast.v1 import log_pb2, records_pb2

#: An operation holds at most this many records and bytes, and a plan holds four times as much.
STEP_RECORDS = 256
STEP_BYTES = 1 << 20
_STEPS = 4
#: Topics share this many counters of turns, so that deleted topics leave nothing behind.
_TURN_COUNTERS = 1_024

#: A record with its due time.
_Timed = tuple[int, records_pb2.Record]


@dataclass(slots=True)
class Step:
    """Holds one operation for one topic, and the events to emit once it is committed.

    Attributes:
        topic: None if the topic was deleted. The operation then drops its delayed records.
        problem: why a schedule of the topic cannot fire, or an empty string.
    """

    topic_id: int
    topic: TopicRow | None
    op: log_pb2.FireOp = field(default_factory=log_pb2.FireOp)
    records: list[_Timed] = field(default_factory=list)
    size: int = 0
    events: list[object] = field(default_factory=list)
    problem: str = ""

    @property
    def full(self) -> bool:
        """Tell whether the operation has reached its bounds."""
        return max(len(self.records), len(self.op.ticks)) >= STEP_RECORDS or self.size >= STEP_BYTES

    def add(self, due_us: int, record: records_pb2.Record) -> None:
        """Add a record to append."""
        self.records.append((due_us, record))
        self.size += record.ByteSize()


class TimerPlanner:
    """Plans from the stored rows alone, so a new leader continues where the old one stopped."""

    def __init__(self) -> None:
        #: This maps the id of each topic that must wait to the time of its next try.
        self._held: dict[int, int] = {}
        #: Topics take turns, so that the overdue records of one topic do not hold up the others.
        self._last_topic = 0
        #: This counts the records without a key by topic. With one count, two topics that fire alternately
        #: would each use only half of their partitions.
        self._keyless = Counter[int]()

    def hold(self, topic_id: int, until_us: int) -> None:
        """Leave the timers of a topic alone until a time."""
        self._held[topic_id] = until_us

    def due(self, r: Reader) -> float:
        """Return the time of the next step in microseconds, or infinity if there are no timers."""
        return min(self._due_times(r).values(), default=math.inf)

    def plan(self, r: Reader, now_us: int) -> list[Step]:
        """Return steps for the timers that are due. Wait for their results before the next plan."""
        # A real wait is brief. Drop any wait that ends far ahead: it was set before the clock went back.
        self._held = {key: at for key, at in self._held.items() if now_us < at <= now_us + 60 * SECOND_US}
        ready = [topic_id for topic_id, due_us in self._due_times(r).items() if due_us <= now_us]
        steps: list[Step] = []
        records = size = 0
        for topic_id in sorted(ready, key=lambda each: (each <= self._last_topic, each)):
            if records >= _STEPS * STEP_RECORDS or size >= _STEPS * STEP_BYTES:
                break
            step = Step(topic_id, topics.read(r, topic_id))
            # Schedules go first: behind many delayed records, a schedule's tick could count as missed.
            _add_ticks(r, step, now_us)
            _add_delayed(r, step, now_us)
            steps.append(step)
            records += max(len(step.records), len(step.op.ticks))
            size += step.size
        if steps:
            self._last_topic = steps[-1].topic_id
        return steps

    def encode(self, step: Step) -> bytes:
        """Frame the operation of a step. Its records without a key go to the partitions in turn."""
        op = log_pb2.Op(fire=step.op)
        op.fire.append.topic_id = step.topic_id
        if step.topic is None:
            return encode_op(op)
        partitions = step.topic.partitions
        counter = step.topic_id % _TURN_COUNTERS
        spread: dict[int, list[_Timed]] = {}
        for timed in sorted(step.records, key=lambda each: each[0]):
            if key := timed[1].key:
                partition = partition_for(key, partitions)
            else:
                partition = self._keyless[counter] % partitions
                self._keyless[counter] += 1
            spread.setdefault(partition, []).append(timed)
        batches = []
        for partition, timeds in spread.items():
            times = [due_us for due_us, _ in timeds]
            batches.append(_batch(times, [record for _, record in timeds]))
            op.fire.append.batches.add(
                partition=partition,
                count=len(times),
                length=len(batches[-1]),
                min_timestamp_us=times[0],
                max_timestamp_us=times[-1],
            )
        return encode_op(op, batches)

    def _due_times(self, r: Reader) -> dict[int, int]:
        # A deleted topic's records count as due, so that they are dropped and do not use up the limits.
        return {
            topic_id: max(due_us if topics.read(r, topic_id) else 0, self._held.get(topic_id, 0))
            for topic_id, due_us in earliest_timers(r).items()
        }


def earliest_timers(r: Reader) -> dict[int, int]:
    """Return the earliest due time of each topic that has delayed records or schedules, by topic id."""
    found = dict(delayed.earliest(r))
    for topic_id, next_us in ticks.earliest(r):
        found[topic_id] = min(next_us, found.get(topic_id, next_us))
    return found


def _add_delayed(r: Reader, step: Step, now_us: int) -> None:
    before = len(step.records)
    for row in delayed.scan(r, step.topic_id):
        if step.full or (row.due_us > now_us and step.topic is not None):
            break
        step.op.delayed.add(name=row.name, number=row.number)
        step.add(row.due_us, records_pb2.Record.FromString(row.record))
    if step.topic is None:
        step.events.append(DelayedDropped(step.topic_id, len(step.op.delayed)))
    else:
        _report(step, "delayed", step.records[before:], now_us)


def _add_ticks(r: Reader, step: Step, now_us: int) -> None:
    for next_us, name in ticks.scan(r, step.topic_id):
        if step.full or next_us > now_us:
            break
        row = find_schedule(r, name)
        try:
            due = due_ticks(row.schedule, next_us, now_us)
        except InvalidArgumentError as error:
            # The broker that accepted the schedule may know a time zone that this broker lacks.
            step.problem = f"schedule {name!r} cannot fire: {error.message}"
            continue
        record = row.schedule.record
        record.headers.add(name=SCHEDULE, value=name.encode())
        tick = step.op.ticks.add(name=name, revision=row.revision, next_us=due.next_us)
        for at_us in due.ticks:
            if step.full and tick.last_us:
                tick.next_us = at_us
                break
            # Skip a tick that has already fired, as can happen after the schedule's definition was replaced.
            if at_us > row.last_us:
                step.add(at_us, record)
                tick.last_us = at_us
        if due.skipped:
            step.events.append(TicksSkipped(name, row.schedule.topic, next_us))
    _report(step, "schedule", step.records, now_us)


def _report(step: Step, kind: str, records: list[_Timed], now_us: int) -> None:
    if records and step.topic is not None:
        late = (now_us - min(due_us for due_us, _ in records)) / SECOND_US
        step.events.append(TimersFired(step.topic.name, kind, len(records), late))


def _batch(times: list[int], records: list[records_pb2.Record]) -> bytes:
    headers = [[(header.name, header.value) for header in record.headers] for record in records]
    return encode_batch([each.value for each in records], [each.key for each in records], times, headers)

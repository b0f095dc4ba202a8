"""Whatever happens to a runner: slots, queues, one outcome for each record, and an end."""

from __future__ import annotations

import asyncio
from typing import Any

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from holdfast.client.handlers.definition.breaker import Breaker
from holdfast.client.handlers.scheduling.core import RunnerCore
from holdfast.client.handlers.scheduling.job import (
    Begin,
    Call,
    CallState,
    Cancel,
    Decision,
    Leave,
    Pause,
    Resume,
    Settle,
    Warn,
)
from holdfast.client.model.handler_errors import ParkRecord, PayloadError, RejectRecord, RetryLater
from holdfast.client.model.types import Record

from .kit import options, record

ENDS: list[BaseException | None] = [
    None,
    None,
    None,
    ValueError("bad"),
    RejectRecord("no"),
    ParkRecord(1),
    RetryLater(1),
    asyncio.CancelledError(),
]


class Machine(RuleBasedStateMachine):
    """A core, and beside it what can be seen from outside."""

    @initialize(
        ordering=st.sampled_from(["partition", "key", "none"]),
        concurrency=st.integers(1, 4),
        threaded=st.booleans(),
        timeout=st.sampled_from([None, 5.0]),
        breaker=st.sampled_from([None, Breaker(failures=2, within=20.0, rest=3.0)]),
        once=st.booleans(),
        batch=st.sampled_from([None, 1, 2, 5]),
        max_wait=st.sampled_from([0.0, 2.0]),
    )
    def begin(self, ordering: str, once: bool, threaded: bool, **given: Any) -> None:
        at_most_once = once and ordering != "key" and given["breaker"] is None
        if given["batch"] is None:
            given["max_wait"] = 0.0
        if at_most_once:
            given |= {"semantics": "at_most_once", "dead_letter": None}
        self.keeps = at_most_once
        self.ordering = ordering
        self.concurrency = given["concurrency"]
        self.batch = given["batch"] or 1
        self.core = RunnerCore(
            options(ordering=ordering, prefetch=50, **given),
            threaded=threaded,
            skips=lambda it: bool(it.headers),
        )
        self.now = 0.0
        self.offset = 0
        self.open: list[Record] = []
        self.calls: list[Call] = []
        self.settled: list[Record] = []
        self.lost: list[Record] = []
        self.flowing = True
        self.stopped = False
        self.left = 0

    def queue_id(self, r: Record) -> object:
        if self.ordering == "partition":
            return r.partition
        return (r.partition, r.key) if self.ordering == "key" and r.key is not None else r.offset

    def take(self, decisions: list[Decision]) -> None:
        for decision in decisions:
            match decision:
                case Begin(job):
                    assert not self.left
                    assert not self.stopped or self.keeps, "nothing is begun after stop"
                    assert len(job.batch) <= self.batch
                    if self.ordering == "partition":
                        assert len({self.queue_id(each.record) for each in job.batch}) == 1
                    for each in job.batch:
                        assert self.is_open(each.record), "begun after its outcome"
                        at = [
                            b.record
                            for b in job.batch
                            if self.queue_id(b.record) == self.queue_id(each.record)
                        ]
                        ahead = [r for r in self.open if self.queue_id(r) == self.queue_id(each.record)]
                        assert all(a is b for a, b in zip(at, ahead, strict=False)), "a queue goes in order"
                    self.calls.append(job)
                    assert len(self.calls) <= self.concurrency
                case Settle(told, _):
                    assert self.is_open(told), "told twice, or of a record that is gone"
                    self.open = [r for r in self.open if r is not told]
                    self.settled.append(told)
                case Cancel(job):
                    assert job in self.calls
                case Pause():
                    self.flowing = False
                case Resume():
                    assert not self.stopped
                    self.flowing = True
                case Leave():
                    self.left += 1
                    assert not self.open, "left with records that nothing was told of"
                case Warn(text):
                    assert text

    def is_open(self, it: Record) -> bool:
        return any(r is it for r in self.open)

    @rule(
        made=st.lists(
            st.tuples(st.integers(0, 1), st.sampled_from([None, b"a", b"b"]), st.integers(0, 9)), max_size=9
        )
    )
    def deliver(self, made: list[tuple[int, bytes | None, int]]) -> None:
        records = []
        for partition, key, chance in made:
            headers = (("type", b"unknown"),) if chance == 0 else ()
            made_now = record(self.offset, partition=partition, key=key, headers=headers)
            records.append(made_now._replace(attempt=2 if chance == 1 else 1))
            self.offset += 1
        self.open += records
        self.take(self.core.deliver(records, self.now))

    @precondition(lambda self: self.calls)
    @rule(data=st.data(), error=st.sampled_from(ENDS), unfit=st.integers(0, 9))
    def end(self, data: st.DataObject, error: BaseException | None, unfit: int) -> None:
        job = data.draw(st.sampled_from(self.calls))
        self.calls.remove(job)
        apart = {each: PayloadError("unfit") for each in job.batch[unfit : unfit + 1]}
        self.take(self.core.ended(job, error, self.now, apart))

    @rule(seconds=st.sampled_from([0.5, 3.0, 6.0]))
    def wait(self, seconds: float) -> None:
        self.now += seconds
        self.take(self.core.tick(self.now))

    @precondition(lambda self: self.open)
    @rule(data=st.data())
    def lose(self, data: st.DataObject) -> None:
        gone = data.draw(st.sampled_from(self.open))
        self.open = [r for r in self.open if r is not gone]
        self.lost.append(gone)
        self.take(self.core.lost(gone.topic, gone.partition, gone.offset))

    @rule(partition=st.integers(0, 1))
    def revoke(self, partition: int) -> None:
        self.take(self.core.revoke("orders", partition))
        begun = [each.record for job in self.calls for each in job.batch]
        if not self.keeps:
            waiting = [r for r in self.open if r.partition == partition and not any(r is b for b in begun)]
            assert not waiting

    @rule(grace=st.sampled_from([0.0, 2.0, 30.0]), seldom=st.integers(0, 7))
    def stop(self, grace: float, seldom: int) -> None:
        if seldom:
            return
        self.stopped = True
        self.take(self.core.stop(self.now, grace))

    @rule(seldom=st.integers(0, 15))
    def abort(self, seldom: int) -> None:
        if seldom:
            return
        self.stopped = True
        self.take(self.core.abort(self.now))
        assert self.left == 1

    @invariant()
    def adds_up(self) -> None:
        if not hasattr(self, "core"):
            return
        assert len(self.core.calls) == len(self.calls) <= self.concurrency
        begun = [each.record for job in self.calls for each in job.batch]
        waiting = [r for r in self.open if not any(r is b for b in begun)]
        assert self.core.waiting == len(waiting)
        given_up = [
            each.record for job in self.calls if job.state is CallState.ABANDONED for each in job.batch
        ]
        at_work = [r for r in begun if not any(r is other for other in (*given_up, *self.lost))]
        assert self.core.room == 50 - len(waiting) - len(at_work)
        due = self.core.batch_due
        assert due is None or due > self.now, "what has waited long enough has begun"
        assert self.core.left == bool(self.left)
        assert self.left <= 1
        if not self.flowing and not self.keeps:
            assert not waiting, "what waits is handed back when nothing flows"

    def teardown(self) -> None:
        """Everything ends: calls that end, or time alone."""
        if not hasattr(self, "core"):
            return
        self.stop(1.0, 0)
        for _ in range(100):
            if self.left:
                break
            self.wait(1.0)
            for job in list(self.calls)[: self.offset % 2]:
                self.calls.remove(job)
                self.take(self.core.ended(job, None, self.now))
        assert self.left == 1
        assert not self.open
        assert len(self.settled) + len(self.lost) == self.offset


TestMachine = Machine.TestCase

"""The runner's core with batches: what is called together, and what becomes of each record."""

from __future__ import annotations

import asyncio
import random
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast.client.handlers.definition.breaker import Breaker
from holdfast.client.handlers.scheduling import queues
from holdfast.client.handlers.scheduling.core import CANCEL_GRACE, RunnerCore
from holdfast.client.handlers.scheduling.job import Call, Cancel, Decision, Job, Leave, Pause, Warn
from holdfast.client.model.handler_errors import PayloadError, RecordTaken, RejectRecord
from holdfast.client.model.types import Record
from holdfast.client.model.verdict import Outcome, Verdict
from holdfast.errors import UnavailableError

from .kit import begun, options, outcomes, record, told


def core(*, threaded: bool = False, **given: Any) -> RunnerCore:
    return RunnerCore(options(**{"ordering": "none", "batch": 4, **given}), threaded=threaded)


def records(count: int, first: int = 0) -> list[Record]:
    return [record(n) for n in range(first, first + count)]


def batches(decisions: list[Decision]) -> list[list[int]]:
    return [offsets(job) for job in begun(decisions)]


def offsets(job: Call) -> list[int]:
    return [each.record.offset for each in job.batch]


# -- what is called together --------------------------------------------------------------


def test_without_max_wait_the_available_records_form_a_batch_at_once() -> None:
    runner = core()
    out = runner.deliver(records(3), 0.0)
    assert batches(out) == [[0, 1, 2]]
    assert (len(runner.calls), runner.waiting) == (1, 0)
    assert batches(runner.deliver(records(6, first=3), 0.0)) == []
    (job,) = begun(out)
    out = runner.ended(job, None, 0.0)
    assert outcomes(out) == [(0, "ack"), (1, "ack"), (2, "ack")]
    assert batches(out) == [[3, 4, 5, 6]]
    assert runner.waiting == 2


def test_a_partial_batch_waits_no_longer_than_max_wait() -> None:
    runner = core(max_wait=5.0)
    assert batches(runner.deliver(records(1), 10.0)) == []
    assert runner.batch_due == 15.0
    assert batches(runner.deliver(records(1, first=1), 12.0)) == []
    assert batches(runner.tick(14.9)) == []
    assert batches(runner.tick(15.0)) == [[0, 1]]
    assert runner.batch_due is None


def test_a_full_batch_waits_for_nothing() -> None:
    runner = core(max_wait=5.0)
    assert batches(runner.deliver(records(3), 10.0)) == []
    assert batches(runner.deliver(records(2, first=3), 10.0)) == [[0, 1, 2, 3]]
    assert runner.batch_due is None, "no slot is free"


def test_a_partial_batch_starts_at_once_when_the_prefetch_is_full() -> None:
    runner = core(max_wait=5.0, prefetch=4, ordering="partition")
    few = [record(0), record(0, partition=1), record(1)]
    assert batches(runner.deliver(few, 0.0)) == []
    assert runner.room == 1
    assert batches(runner.deliver([record(2)], 0.0)) == [[0, 1, 2]]


def test_with_partition_ordering_a_batch_holds_one_partition() -> None:
    runner = core(ordering="partition", concurrency=3)
    mixed = [record(n, partition=n % 2) for n in range(12)]
    out = runner.deliver(mixed, 0.0)
    assert batches(out) == [[0, 2, 4, 6], [1, 3, 5, 7]]
    first, _ = begun(out)
    assert batches(runner.ended(first, None, 0.0)) == [[8, 10]]


def test_a_partition_that_is_full_overtakes_one_that_waits() -> None:
    runner = core(ordering="partition", max_wait=5.0, batch=2)
    out = runner.deliver([record(0), record(7, partition=1), record(8, partition=1)], 0.0)
    assert batches(out) == [[7, 8]]
    (job,) = begun(out)
    runner.ended(job, None, 1.0)
    assert runner.batch_due == 5.0
    assert batches(runner.tick(5.0)) == [[0]]


def test_with_key_ordering_a_batch_has_one_record_per_key() -> None:
    runner = core(ordering="key")
    keyed = [record(n, key=key) for n, key in enumerate([b"a", b"b", b"a", None, b"c"])]
    out = runner.deliver(keyed, 0.0)
    assert batches(out) == [[0, 1, 3, 4]]
    (job,) = begun(out)
    assert batches(runner.ended(job, None, 0.0)) == [[2]]


def test_a_retried_record_gets_a_batch_of_its_own() -> None:
    runner = core(ordering="partition", max_wait=5.0)
    again = record(0)._replace(attempt=2)
    out = runner.deliver([again, *records(4, first=1)], 0.0)
    assert batches(out) == [[0]]
    (job,) = begun(out)
    assert batches(runner.ended(job, None, 0.0)) == [[1, 2, 3, 4]]


def test_room_counts_records_and_not_calls() -> None:
    runner = core(prefetch=10, concurrency=2)
    out = runner.deliver(records(10), 0.0)
    assert (len(runner.calls), runner.waiting, runner.room) == (2, 2, 0)
    runner.ended(begun(out)[0], None, 0.0)
    assert (len(runner.calls), runner.waiting, runner.room) == (2, 0, 4)


# -- failures -------------------------------------------------------------------------------


class Crash:
    """A handler of batches that fails when a record is among them; what it was called with."""

    def __init__(self, runner: RunnerCore, *bad: int, error: Exception | None = None) -> None:
        self.runner = runner
        self.bad = set(bad)
        self.error = error or ValueError("bad")
        self.calls: list[list[int]] = []
        self.told: list[tuple[int, str]] = []

    def run(self, out: list[Decision]) -> None:
        calls = begun(out)
        self.told += outcomes(out)
        while calls:
            job = calls.pop(0)
            self.calls.append(offsets(job))
            failed = self.bad & set(offsets(job))
            out = self.runner.ended(job, self.error if failed else None, 0.0)
            self.told += outcomes(out)
            calls += begun(out)


@pytest.mark.parametrize("error", [ValueError("bad"), RejectRecord("no"), asyncio.CancelledError()])
def test_a_failed_batch_is_split_until_the_bad_record_is_alone(error: Exception) -> None:
    runner = core(batch=8)
    crash = Crash(runner, 5, error=error)
    crash.run(runner.deliver(records(9), 0.0))
    assert crash.calls == [
        [0, 1, 2, 3, 4, 5, 6, 7],
        [0, 1, 2, 3],
        [4, 5, 6, 7],
        [4, 5],
        [4],
        [5],
        [6, 7],
        [8],
    ]
    fault = "reject" if isinstance(error, RejectRecord) else "retry"
    assert crash.told == [(n, fault if n == 5 else "ack") for n in range(9)]
    assert (len(runner.calls), runner.waiting) == (0, 0)


def test_with_partition_ordering_records_behind_the_failing_one_are_released() -> None:
    runner = core(batch=5, ordering="partition")
    crash = Crash(runner, 2)
    crash.run(runner.deliver(records(7), 0.0))
    assert crash.calls == [[0, 1, 2, 3, 4], [0, 1, 2], [0, 1], [2]]
    assert crash.told[:3] == [(0, "ack"), (1, "ack"), (2, "retry")]
    assert sorted(crash.told[3:]) == [(n, "release") for n in (3, 4, 5, 6)]
    assert (len(runner.calls), runner.waiting) == (0, 0)


def test_new_records_wait_behind_the_halves_of_a_split_batch() -> None:
    runner = core(batch=4, ordering="partition")
    (job,) = begun(runner.deliver(records(4), 0.0))
    runner.deliver(records(4, first=4), 0.0)
    out = runner.ended(job, ValueError(), 0.0)
    assert batches(out) == [[0, 1]]
    out = runner.ended(begun(out)[0], None, 0.0)
    assert batches(out) == [[2, 3]]
    out = runner.ended(begun(out)[0], None, 0.0)
    assert batches(out) == [[4, 5, 6, 7]]


def test_the_halves_of_a_split_batch_do_not_wait_to_fill() -> None:
    runner = core(batch=4, max_wait=5.0)
    (job,) = begun(runner.deliver(records(4), 0.0))
    out = runner.ended(job, ValueError(), 0.0)
    assert batches(out) == [[0, 1]]
    assert batches(runner.ended(begun(out)[0], None, 0.0)) == [[2, 3]]


def test_a_broker_outage_retries_the_whole_batch_without_splitting_it() -> None:
    runner = core(batch=3)
    (job,) = begun(runner.deliver(records(3), 0.0))
    out = runner.ended(job, UnavailableError("no broker"), 0.0)
    assert told(out) == [(n, Verdict(Outcome.RETRY, "UnavailableError: no broker")) for n in range(3)]


def test_a_batch_is_released_when_another_member_has_taken_one_of_its_records() -> None:
    runner = core(batch=3)
    (job,) = begun(runner.deliver(records(3), 0.0))
    assert outcomes(runner.ended(job, RecordTaken(), 0.0)) == [(n, "release") for n in range(3)]


def test_a_split_batch_leaves_out_a_lost_record() -> None:
    runner = core(batch=3)
    (job,) = begun(runner.deliver(records(3), 0.0))
    runner.lost("orders", 0, 1)
    out = runner.ended(job, ValueError(), 0.0)
    assert (batches(out), told(out)) == ([[0]], [])
    assert batches(runner.ended(begun(out)[0], None, 0.0)) == [[2]]


def test_a_split_batch_with_a_lost_record_keeps_the_partition_order() -> None:
    runner = core(batch=3, ordering="partition", concurrency=4)
    (job,) = begun(runner.deliver(records(3), 0.0))
    runner.deliver(records(1, first=3), 0.0)
    runner.lost("orders", 0, 1)
    out = runner.ended(job, ValueError(), 0.0)
    assert batches(out) == [[0]]
    out = runner.ended(begun(out)[0], None, 0.0)
    assert batches(out) == [[2]]
    assert batches(runner.ended(begun(out)[0], None, 0.0)) == [[3]]


def test_a_batch_of_lost_records_is_not_settled() -> None:
    runner = core(batch=3, ordering="partition")
    (job,) = begun(runner.deliver(records(3), 0.0))
    for offset in range(3):
        runner.lost("orders", 0, offset)
    assert told(runner.ended(job, ValueError(), 0.0)) == []
    assert batches(runner.deliver(records(1, first=9), 0.0)) == [[9]]


def test_a_split_batch_releases_the_records_of_a_revoked_partition() -> None:
    runner = core(batch=3, concurrency=2)
    (job,) = begun(runner.deliver([record(0), record(1, partition=1), record(2)], 0.0))
    runner.revoke("orders", 0)
    out = runner.ended(job, ValueError(), 0.0)
    assert outcomes(out) == [(0, "release"), (2, "release")]
    assert batches(out) == [[1]]


def test_a_batch_that_fails_during_shutdown_is_released() -> None:
    runner = core(batch=3)
    (job,) = begun(runner.deliver(records(3), 0.0))
    runner.stop(0.0, 30.0)
    out = runner.ended(job, RejectRecord("one of them"), 1.0)
    assert outcomes(out) == [(n, "release") for n in range(3)]
    assert out[-1] == Leave()


def test_a_batch_that_succeeds_during_shutdown_is_acknowledged() -> None:
    runner = core(batch=3)
    (job,) = begun(runner.deliver(records(5), 0.0))
    assert outcomes(runner.stop(0.0, 30.0)) == [(3, "release"), (4, "release")]
    out = runner.ended(job, None, 1.0)
    assert outcomes(out) == [(n, "ack") for n in range(3)]
    assert out[-1] == Leave()


def test_a_batch_that_takes_too_long_is_tried_again_in_halves() -> None:
    runner = core(timeout=2.0)
    (job,) = begun(runner.deliver(records(4), 0.0))
    assert runner.tick(2.0) == [Cancel(job)]
    out = runner.ended(job, asyncio.CancelledError(), 2.1)
    assert batches(out) == [[0, 1]]
    assert begun(out)[0].due == 4.1


def test_a_batch_that_hangs_fails_as_a_whole() -> None:
    runner = core(timeout=2.0, threaded=True, concurrency=2)
    (job,) = begun(runner.deliver(records(2), 0.0))
    out = runner.tick(2.0)
    late = Verdict(Outcome.RETRY, "timeout: not done within 2 s")
    assert told(out) == [(0, late), (1, late)]
    assert runner.ended(job, ValueError(), 9.0) == []

    runner = core(timeout=2.0)
    (job,) = begun(runner.deliver(records(2), 0.0))
    runner.tick(2.0)
    assert told(runner.tick(2.0 + CANCEL_GRACE)) == [(0, late), (1, late)]


def test_at_most_once_does_not_split_or_retry_a_failed_batch() -> None:
    runner = core(semantics="at_most_once", dead_letter=None, batch=2)
    (job,) = begun(runner.deliver(records(2), 0.0))
    out = runner.ended(job, ValueError("bad"), 0.0)
    assert outcomes(out) == [(0, "ack"), (1, "ack")]
    assert begun(out) == []
    (warning,) = [d.text for d in out if isinstance(d, Warn)]
    assert warning == "orders[0]@0 and 1 more are lost, as at_most_once has it: ValueError: bad"


def test_at_most_once_handles_a_partial_batch_at_once_on_shutdown() -> None:
    runner = core(semantics="at_most_once", dead_letter=None, max_wait=60.0)
    assert batches(runner.deliver(records(2), 0.0)) == []
    out = runner.stop(1.0, 30.0)
    assert batches(out) == [[0, 1]]
    assert runner.ended(begun(out)[0], None, 2.0)[-1] == Leave()


# -- payloads that do not parse ------------------------------------------------------------


def test_only_the_undecodable_record_of_a_batch_is_rejected() -> None:
    runner = core()
    (job,) = begun(runner.deliver(records(3), 0.0))
    out = runner.ended(job, None, 0.0, {job.batch[1]: PayloadError("not JSON")})
    assert told(out) == [
        (0, Verdict(Outcome.ACK)),
        (1, Verdict(Outcome.REJECT, "payload: not JSON")),
        (2, Verdict(Outcome.ACK)),
    ]


def test_with_partition_ordering_records_behind_an_undecodable_one_are_released() -> None:
    runner = core(ordering="partition")
    (job,) = begun(runner.deliver(records(5), 0.0))
    out = runner.ended(job, None, 0.0, {job.batch[1]: PayloadError("not JSON")})
    assert outcomes(out)[:2] == [(0, "ack"), (1, "reject")]
    assert sorted(outcomes(out)[2:]) == [(2, "release"), (3, "release"), (4, "release")]


def test_the_breaker_counts_only_records_that_failed_alone() -> None:
    runner = core(batch=4, breaker=Breaker(failures=2, within=60.0, rest=5.0))
    crash = Crash(runner, 1)
    crash.run(runner.deliver(records(4), 0.0))
    assert not runner.watched, "three calls failed, and one record"
    crash = Crash(runner, *range(10, 18))
    crash.run(runner.deliver(records(8, first=10), 0.0))
    assert [what for _, what in crash.told].count("retry") == 2
    assert runner.watched, "the breaker is open"


def test_the_breaker_tries_one_record_when_it_half_opens() -> None:
    runner = core(batch=4, max_wait=60.0, breaker=Breaker(failures=1, within=60.0, rest=5.0))
    runner.deliver([record(0)], 0.0)
    (job,) = begun(runner.tick(60.0))
    assert Pause(breaker=True) in runner.ended(job, ValueError(), 60.0)
    runner.tick(65.0)
    out = runner.deliver([record(1)], 65.0)
    assert batches(out) == [[1]], "it does not wait for company"
    assert batches(runner.ended(begun(out)[0], None, 66.0)) == []
    assert runner.batch_due is None


def test_a_batch_that_fills_does_not_scan_its_records_at_each_arrival(monkeypatch) -> None:
    monkeypatch.setattr(queues, "_WAITS_SINCE", looks := Mock(wraps=queues._WAITS_SINCE))
    runner = core(batch=200, max_wait=5)
    for each in records(100):
        runner.deliver([each], 1.0)
        assert runner.batch_due == 6.0
    assert looks.call_count <= 100


@pytest.mark.parametrize("ordering", ["key", "partition"])
def test_the_oldest_wait_follows_every_change_of_the_queues(ordering: str) -> None:
    seed = 1
    draw, jobs, running = random.Random(seed), queues.JobQueues(ordering), []
    for each in records(3_000):
        match draw.randrange(16):
            case 0 if jobs.ready:
                running.append(jobs.take())
            case 1 if batch := jobs.take_batch(3, 0, 1):
                running.append(batch)
            case 2 | 3 if running:
                jobs.free(running.pop())
            case 4 if running:
                jobs.put_back(running[-1], running.pop())
            case 5:
                jobs.trim(3, 3)
            case 6:
                jobs.drop()
            case 7:
                jobs.remove(lambda job: job.number % 2 == 0, None)
            case _:
                jobs.add(Job(each, ("t", draw.randrange(8)), 3, draw.random(), None, False))
        if jobs.ready:
            assert jobs.oldest == min(job.waits_since for job in jobs._ready)

"""The runner's core: what a handler does, and what the broker is told of it."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from holdfast import Record
from holdfast.client.handlers.definition.breaker import Breaker
from holdfast.client.handlers.scheduling.core import CANCEL_GRACE, RunnerCore
from holdfast.client.handlers.scheduling.job import Cancel, Holds, Leave, Pause, Resume, Settle, Warn
from holdfast.client.model.handler_errors import (
    ParkRecord,
    PayloadError,
    RecordTaken,
    RejectRecord,
    RetryLater,
)
from holdfast.client.model.verdict import Outcome, Verdict

from .kit import begun, options, outcomes, record, told

UNKNOWN = (("type", b"unknown"),)


def is_unknown(record: Record) -> bool:
    return record.headers == UNKNOWN


def core(*, threaded: bool = False, **given: Any) -> RunnerCore:
    return RunnerCore(
        options(**{"ordering": "none", "concurrency": 2, **given}), threaded=threaded, skips=is_unknown
    )


HALF_OPEN = Warn("the breaker half-opens: one record is tried")

# -- the table of outcomes ---------------------------------------------------------------

TABLE: list[tuple[BaseException | None, Verdict]] = [
    (None, Verdict(Outcome.ACK)),
    (RejectRecord("no"), Verdict(Outcome.REJECT, "no")),
    (ParkRecord(9, "wait"), Verdict(Outcome.PARK, "wait", 9)),
    (RetryLater(3), Verdict(Outcome.RETRY, "to be tried later", 3)),
    (PayloadError("not JSON"), Verdict(Outcome.REJECT, "payload: not JSON")),
    (ValueError("bad"), Verdict(Outcome.RETRY, "ValueError: bad")),
    (LookupError("gone"), Verdict(Outcome.REJECT, "LookupError: gone")),
    (asyncio.CancelledError(), Verdict(Outcome.RETRY, "cancelled")),
    (RecordTaken(), Verdict(Outcome.RELEASE)),
]


@pytest.mark.parametrize(("error", "verdict"), TABLE)
def test_the_exception_of_a_call_decides_its_verdict(error: BaseException | None, verdict: Verdict) -> None:
    runner = core(fatal=(LookupError,))
    (job,) = begun(runner.deliver([record(7)], 0.0))
    assert told(runner.ended(job, error, 1.0)) == [(7, verdict)]
    assert (len(runner.calls), runner.waiting) == (0, 0)


@pytest.mark.parametrize(
    ("error", "verdict"),
    [
        (None, Verdict(Outcome.ACK)),
        (RejectRecord("no"), Verdict(Outcome.REJECT, "no")),
        (asyncio.CancelledError(), Verdict(Outcome.RELEASE)),
        (RuntimeError("connection closed"), Verdict(Outcome.RELEASE)),
    ],
)
def test_the_verdict_of_a_call_that_shutdown_cancelled(error: BaseException | None, verdict: Verdict) -> None:
    runner = core()
    (job,) = begun(runner.deliver([record(7)], 0.0))
    runner.stop(1.0, 5.0)
    assert runner.tick(5.9) == []
    assert runner.tick(6.0) == [Cancel(job)]
    assert job.given_up
    out = runner.ended(job, error, 6.1)
    assert told(out) == [(7, verdict)]
    assert out[-1] == Leave()


@pytest.mark.parametrize(
    ("error", "verdict"),
    [
        (None, Verdict(Outcome.ACK)),
        (ParkRecord(), Verdict(Outcome.PARK, "parked")),
        (asyncio.CancelledError(), Verdict(Outcome.RETRY, "timeout: not done within 2 s")),
        (RuntimeError("connection closed"), Verdict(Outcome.RETRY, "timeout: not done within 2 s")),
    ],
)
def test_the_verdict_of_a_call_that_timed_out(error: BaseException | None, verdict: Verdict) -> None:
    runner = core(timeout=2.0)
    (job,) = begun(runner.deliver([record(7)], 10.0))
    assert runner.watched
    assert runner.tick(11.9) == []
    assert runner.tick(12.0) == [Cancel(job)]
    assert told(runner.ended(job, error, 12.1)) == [(7, verdict)]


def test_a_call_that_is_cancelled_from_outside_during_shutdown_is_released() -> None:
    runner = core()
    (job,) = begun(runner.deliver([record(7)], 0.0))
    runner.stop(1.0, 30.0)
    assert outcomes(runner.ended(job, asyncio.CancelledError(), 2.0)) == [(7, "release")]


def test_a_rejection_without_a_dead_letter_topic_parks_and_warns_once_per_partition() -> None:
    runner = core(dead_letter=None)
    warnings = 0
    for offset, partition in ((1, 0), (2, 0), (3, 1)):
        (job,) = begun(runner.deliver([record(offset, partition=partition)], 0.0))
        out = runner.ended(job, PayloadError("not JSON"), 0.0)
        assert told(out) == [(offset, Verdict(Outcome.PARK, "payload: not JSON"))]
        warnings += len([d for d in out if isinstance(d, Warn)])
    assert warnings == 2


# -- queues and slots -----------------------------------------------------------------------


def test_running_calls_do_not_exceed_the_concurrency() -> None:
    runner = core(concurrency=2)
    first, second = begun(runner.deliver([record(n) for n in range(4)], 0.0))
    assert (len(runner.calls), runner.waiting) == (2, 2)
    (third,) = begun(runner.ended(first, None, 0.0))
    assert third.record.offset == 2
    assert [j.record.offset for j in begun(runner.ended(second, None, 0.0))] == [3]


def test_partition_ordering_runs_one_call_per_partition() -> None:
    runner = core(ordering="partition", concurrency=8)
    jobs = begun(runner.deliver([record(n, partition=n % 2) for n in range(6)], 0.0))
    assert [job.record.offset for job in jobs] == [0, 1]
    assert [j.record.offset for j in begun(runner.ended(jobs[1], None, 0.0))] == [3]
    assert [j.record.offset for j in begun(runner.ended(jobs[0], None, 0.0))] == [2]


def test_key_ordering_runs_one_call_per_key() -> None:
    runner = core(ordering="key", concurrency=8)
    keys = [b"a", b"b", b"a", None, None]
    jobs = begun(runner.deliver([record(n, key=key) for n, key in enumerate(keys)], 0.0))
    assert [job.record.offset for job in jobs] == [0, 1, 3, 4]
    assert [j.record.offset for j in begun(runner.ended(jobs[0], None, 0.0))] == [2]


@pytest.mark.parametrize("error", [ValueError(), RejectRecord(), ParkRecord(), RecordTaken()])
def test_records_queued_behind_a_failed_record_are_released(error: Exception) -> None:
    runner = core(ordering="partition", concurrency=8)
    jobs = begun(runner.deliver([record(0), record(1), record(2), record(9, partition=1)], 0.0))
    out = runner.ended(jobs[0], error, 0.0)
    assert [offset for offset, _ in told(out)] == [0, 1, 2]
    assert outcomes(out)[1:] == [(1, "release"), (2, "release")]
    assert begun(out) == []
    assert (len(runner.calls), runner.waiting) == (1, 0)
    assert [j.record.offset for j in begun(runner.deliver([record(0)], 0.0))] == [0], "the queue is free"


def test_room_is_the_prefetch_minus_the_records_held() -> None:
    runner = core(ordering="partition", concurrency=2, prefetch=5)
    assert runner.room == 5
    (job,) = begun(runner.deliver([record(n) for n in range(5)], 0.0))
    assert runner.room == 0
    runner.ended(job, None, 0.0)
    assert runner.room == 1


def test_a_skipped_record_is_acknowledged_without_a_call() -> None:
    runner = core()
    other = record(1, headers=UNKNOWN)
    ours = record(2, headers=(("type", b"known"),))
    out = runner.deliver([other, ours], 0.0)
    assert outcomes(out) == [(1, "ack")]
    assert [job.record.offset for job in begun(out)] == [2]


def test_an_exactly_once_group_skips_a_record_in_a_transaction() -> None:
    runner = core(semantics="exactly_once")
    (job,) = begun(runner.deliver([record(1, headers=UNKNOWN)], 0.0))
    assert job.batch[0].skip


# -- calls that do not end -------------------------------------------------------------------


def test_a_thread_that_times_out_is_abandoned_and_keeps_its_slot() -> None:
    runner = core(threaded=True, timeout=2.0, concurrency=2)
    job, _ = begun(runner.deliver([record(0), record(1), record(2)], 0.0))
    runner.ended(_, None, 1.0)  # 2 begins at 1
    out = runner.tick(2.0)
    assert told(out) == [(0, Verdict(Outcome.RETRY, "timeout: not done within 2 s"))]
    assert any(isinstance(d, Warn) and "1 of 2" in d.text for d in out)
    assert job.given_up
    assert len(runner.calls) == 2
    assert begun(runner.deliver([record(3)], 2.0)) == [], "no slot for it"
    assert [j.record.offset for j in begun(runner.ended(job, None, 60.0))] == [3]
    assert len(runner.calls) == 2


def test_the_late_result_of_an_abandoned_thread_is_ignored() -> None:
    runner = core(threaded=True, timeout=2.0)
    (job,) = begun(runner.deliver([record(0)], 0.0))
    runner.tick(2.0)
    assert told(runner.ended(job, None, 9.0)) == []
    assert len(runner.calls) == 0


def test_delivery_pauses_while_abandoned_calls_fill_every_slot() -> None:
    runner = core(threaded=True, timeout=2.0, concurrency=1, ordering="key")
    (job,) = begun(runner.deliver([record(0), record(1)], 0.0))
    out = runner.tick(2.0)
    assert outcomes(out) == [(0, "retry"), (1, "release")]
    assert [d for d in out if isinstance(d, Pause | Resume)] == [Pause()]
    assert outcomes(runner.deliver([record(2)], 3.0)) == [(2, "release")]
    assert runner.ended(job, None, 9.0) == [Resume(None)]
    assert begun(runner.deliver([record(1)], 9.0))


def test_a_task_that_ignores_its_cancellation_is_abandoned_after_a_grace_period() -> None:
    runner = core(timeout=2.0)
    (job,) = begun(runner.deliver([record(0)], 0.0))
    assert runner.tick(2.0) == [Cancel(job)]
    assert told(runner.tick(2.0 + CANCEL_GRACE - 0.01)) == []
    assert outcomes(runner.tick(2.0 + CANCEL_GRACE)) == [(0, "retry")]
    assert len(runner.calls) == 1
    assert begun(runner.deliver([record(0)], 9.0)), "its queue is free, and there is another slot"


@pytest.mark.parametrize("threaded", [True, False])
@pytest.mark.parametrize("ordering", ["key", "partition"])
def test_a_queue_waits_for_a_call_that_outlives_its_timeout(ordering: str, threaded: bool) -> None:
    runner = core(threaded=threaded, timeout=20.0, ordering=ordering)
    (call,) = begun(runner.deliver([record(0, key=b"a"), record(1, key=b"a")], 0.0))
    assert [*runner.tick(20.0), *runner.tick(20.0 + CANCEL_GRACE)] == [Cancel(call), Holds(call)]
    (other,) = begun(runner.deliver([record(2, key=b"b", partition=1)], 30.0))
    assert outcomes(runner.ended(other, None, 31.0)) == [(2, "ack")]
    assert (runner.tick(39.9), call.is_hung) == ([], False)
    assert (runner.tick(40.0), call.is_hung) == ([Holds(call)], True)
    assert outcomes(runner.ended(call, None, 50.0)) == [(0, "retry"), (1, "release")]
    assert runner.slots.abandoned == runner.slots.taken == 0


def test_a_worker_whose_slots_all_hold_keys_gives_its_other_records_back() -> None:
    runner = core(threaded=True, timeout=2.0, concurrency=1, ordering="key")
    (call,) = begun(runner.deliver([record(0, key=b"a"), record(1, key=b"b")], 0.0))
    out = runner.tick(2.0)
    assert (outcomes(out), Pause() in out) == ([(1, "release")], True)
    out = runner.ended(call, None, 3.0)
    assert (outcomes(out), Resume(None) in out) == ([(0, "retry")], True)


def test_a_stop_waits_for_a_call_that_holds_its_key_and_then_charges_its_attempt() -> None:
    runner = core(threaded=True, timeout=2.0, ordering="key")
    runner.deliver([record(0, key=b"a")], 0.0)
    assert outcomes([*runner.tick(2.0), *runner.stop(3.0, 10.0), *runner.tick(12.9)]) == []
    assert outcomes(runner.tick(13.0)) == [(0, "retry")]
    assert (runner.left, runner.slots.abandoned) == (True, 1)


# -- leases and hand-overs ---------------------------------------------------------------------


def test_a_lost_record_is_not_settled() -> None:
    runner = core(ordering="partition", concurrency=1)
    (job,) = begun(runner.deliver([record(0), record(1), record(2)], 0.0))
    for offset in (0, 1, 5):
        assert runner.lost("orders", 0, offset) == []
    assert job.lost
    assert runner.waiting == 1
    out = runner.ended(job, ValueError("late"), 1.0)
    assert told(out) == []
    assert [j.record.offset for j in begun(out)] == [2]


def test_a_redelivered_record_waits_for_its_earlier_call_to_end() -> None:
    runner = core(ordering="none", concurrency=2)
    (job,) = begun(runner.deliver([record(0)], 0.0))
    runner.lost("orders", 0, 0)
    assert begun(runner.deliver([record(0)], 0.0)) == []
    (again,) = begun(runner.ended(job, None, 1.0))
    assert outcomes(runner.ended(again, None, 2.0)) == [(0, "ack")]


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
def test_a_revoked_partition_releases_its_queued_records(ordering: str) -> None:
    runner = core(ordering=ordering, concurrency=1)
    records = [record(0), record(1), record(2, partition=1), record(3)]
    (job,) = begun(runner.deliver(records, 0.0))
    assert sorted(outcomes(runner.revoke("orders", 0))) == [(1, "release"), (3, "release")]
    out = runner.ended(job, None, 1.0)
    assert outcomes(out) == [(0, "ack")]
    assert [j.record.offset for j in begun(out)] == [2]


# -- shutdown -----------------------------------------------------------------------------------


def test_shutdown_releases_queued_records_finishes_running_calls_and_leaves() -> None:
    runner = core(concurrency=1)
    (job,) = begun(runner.deliver([record(0), record(1)], 0.0))
    out = runner.stop(1.0, 30.0)
    assert out[0] == Pause()
    assert outcomes(out) == [(1, "release")]
    assert not runner.left
    assert outcomes(runner.deliver([record(2)], 1.5)) == [(2, "release")], "it was on its way"
    out = runner.ended(job, ValueError("bad"), 2.0)
    assert outcomes(out) == [(0, "retry")], "it failed by itself"
    assert out[-1] == Leave()
    assert runner.left
    assert outcomes(runner.deliver([record(3)], 3.0)) == [(3, "release")]
    assert [d for d in runner.stop(4.0, 1.0) if isinstance(d, Leave)] == [], "left once"


def test_an_idle_runner_leaves_at_once_on_stop() -> None:
    assert core().stop(0.0, 30.0) == [Pause(), Leave()]


def test_a_second_stop_shortens_the_grace_period() -> None:
    runner = core()
    (job,) = begun(runner.deliver([record(0)], 0.0))
    runner.stop(0.0, 30.0)
    runner.stop(1.0, 60.0)
    assert runner.stop(2.0, 0.0) == [Cancel(job)]


def test_records_of_threads_that_outlast_the_grace_period_are_released() -> None:
    runner = core(threaded=True)
    (job,) = begun(runner.deliver([record(0)], 0.0))
    runner.stop(0.0, 3.0)
    out = runner.tick(3.0)
    assert outcomes(out) == [(0, "release")]
    assert out[-1] == Leave()
    assert told(runner.ended(job, None, 4.0)) == []


def test_abort_releases_running_records_and_leaves_without_waiting() -> None:
    runner = core()
    (job,) = begun(runner.deliver([record(0)], 0.0))
    out = runner.abort(1.0)
    assert Cancel(job) in out
    assert outcomes(out) == [(0, "release")]
    assert out[-1] == Leave()
    assert runner.ended(job, asyncio.CancelledError(), 1.1) == []


def test_at_most_once_handles_queued_records_during_shutdown() -> None:
    runner = core(semantics="at_most_once", dead_letter=None, concurrency=1)
    (job,) = begun(runner.deliver([record(0), record(1)], 0.0))
    out = runner.stop(1.0, 30.0)
    assert told(out) == [], "what waits was settled before it came: it is handled"
    out = runner.ended(job, ValueError("bad"), 2.0)
    assert told(out) == [(0, Verdict(Outcome.ACK))]
    assert any(isinstance(d, Warn) and "lost, as at_most_once has it: ValueError: bad" in d.text for d in out)
    (last,) = begun(out)
    assert runner.ended(last, None, 3.0)[-1] == Leave()


def test_at_most_once_warns_of_records_that_are_lost_after_the_grace_period() -> None:
    runner = core(semantics="at_most_once", dead_letter=None, concurrency=1)
    begun(runner.deliver([record(0), record(1)], 0.0))
    out = runner.stop(1.0, 0.0)
    assert told(out) == [(1, Verdict(Outcome.ACK))]
    assert any(isinstance(d, Warn) and "@1 is lost" in d.text for d in out)


# -- the breaker -----------------------------------------------------------------------------------


def broken(**given: Any) -> RunnerCore:
    """A runner whose breaker opened at 0 for 15 seconds."""
    runner = core(breaker=Breaker(failures=2, within=30.0, rest=15.0), **given)
    first, second = begun(runner.deliver([record(0), record(1), record(2)], 0.0))
    assert told(runner.ended(first, ValueError(), 0.0))[0][0] == 0
    out = runner.ended(second, ValueError(), 0.0)
    assert [d for d in out if isinstance(d, Pause | Resume)] == [Pause(breaker=True)]
    return runner


def test_an_open_breaker_pauses_delivery_and_releases_records() -> None:
    runner = core(breaker=Breaker(failures=2), concurrency=2)
    first, second = begun(runner.deliver([record(n) for n in range(5)], 0.0))
    (third,) = begun(runner.ended(first, ValueError(), 0.0))
    out = runner.ended(second, ValueError(), 0.0)
    kinds = [type(d).__name__ for d in out]
    assert kinds == ["Settle", "Warn", "Pause", "Settle", "Settle"]
    assert outcomes(out) == [(1, "retry"), (3, "release"), (4, "release")]
    assert outcomes(runner.deliver([record(5)], 0.0)) == [(5, "release")]
    assert outcomes(runner.ended(third, None, 1.0)) == [(2, "ack")], "begun before; it changes nothing"
    assert runner.watched
    assert runner.tick(14.9) == []


def test_a_skipped_record_is_not_a_breaker_trial() -> None:
    runner = core(breaker=Breaker(failures=1, within=60.0, rest=5.0))
    (job,) = begun(runner.deliver([record(0)], 0.0))
    runner.ended(job, ValueError(), 0.0)
    assert runner.tick(5.0) == [HALF_OPEN, Resume(1)]
    out = runner.deliver([record(1, headers=UNKNOWN)], 5.0)
    assert outcomes(out) == [(1, "ack")]
    assert out[-1] == Resume(1), "one is still to be tried"
    assert Resume(1) not in runner.deliver([record(2)], 5.0)


def test_a_half_open_breaker_tries_one_record() -> None:
    runner = broken()
    (job,) = (j for j in runner.calls)
    runner.ended(job, None, 1.0)
    assert runner.tick(15.0) == [HALF_OPEN, Resume(1)]
    out = runner.deliver([record(5), record(6)], 16.0)
    assert outcomes(out) == [(6, "release")]
    (trial,) = begun(out)
    assert outcomes(runner.deliver([record(7)], 16.0)) == [(7, "release")]
    out = runner.ended(trial, None, 17.0)
    assert outcomes(out) == [(5, "ack")]
    assert [d for d in out if isinstance(d, Pause | Resume)] == [Resume(None)]
    assert len(begun(runner.deliver([record(6), record(7)], 18.0))) == 2


def test_a_failed_breaker_trial_doubles_the_pause() -> None:
    runner = broken()
    runner.tick(15.0)
    (trial,) = begun(runner.deliver([record(5)], 16.0))
    out = runner.ended(trial, ValueError(), 16.0)
    assert [d for d in out if isinstance(d, Pause | Resume)] == [Pause(breaker=True)]
    assert runner.tick(45.9) == []
    assert runner.tick(46.0) == [HALF_OPEN, Resume(1)]


@pytest.mark.parametrize("error", [RejectRecord("poison"), ParkRecord()])
def test_an_inconclusive_breaker_trial_is_followed_by_another(error: Exception) -> None:
    runner = broken()
    runner.tick(15.0)
    (trial,) = begun(runner.deliver([record(5)], 16.0))
    out = runner.ended(trial, error, 16.0)
    assert [d for d in out if isinstance(d, Pause | Resume)] == [Resume(1)]
    assert begun(runner.deliver([record(6)], 16.0))


def test_a_breaker_trial_whose_record_is_lost_is_followed_by_another() -> None:
    runner = broken()
    runner.tick(15.0)
    (trial,) = begun(runner.deliver([record(5)], 16.0))
    runner.lost("orders", 0, 5)
    assert runner.ended(trial, ValueError(), 16.0) == [Resume(1)]


@pytest.mark.parametrize("gone", ["lost", "revoked"])
def test_a_breaker_trial_that_is_withdrawn_before_it_begins_is_followed_by_another(gone: str) -> None:
    runner = core(breaker=Breaker(failures=1, rest=0.5), concurrency=2, timeout=1.0, threaded=True)
    runner.deliver([record(0)], 0.0)
    runner.deliver([record(1)], 0.9)
    assert Pause(breaker=True) in runner.tick(1.0), "the first is given up, and keeps its slot"
    assert runner.tick(1.5) == [HALF_OPEN, Resume(1)]
    assert runner.deliver([record(5)], 1.5) == [], "there is no slot for it"
    out = runner.lost("orders", 0, 5) if gone == "lost" else runner.revoke("orders", 0)
    assert out[-1] == Resume(1)


def test_calls_from_before_the_breaker_opened_do_not_decide_its_trial() -> None:
    runner = broken()
    (old,) = (job for job in runner.calls)
    runner.tick(15.0)
    (trial,) = begun(runner.deliver([record(5)], 16.0))
    assert [d for d in runner.ended(old, ValueError(), 16.0) if isinstance(d, Pause | Resume)] == []
    assert [d for d in runner.ended(trial, None, 16.0) if isinstance(d, Resume)] == [Resume(None)]


def test_timeouts_open_the_breaker_and_rejections_do_not() -> None:
    runner = core(breaker=Breaker(failures=2), concurrency=1, timeout=1.0)
    for offset in range(5):
        (job,) = begun(runner.deliver([record(offset)], 0.0))
        assert [d for d in runner.ended(job, PayloadError("x"), 0.0) if isinstance(d, Pause)] == []
    pauses = 0
    for offset in range(5, 7):
        (job,) = begun(runner.deliver([record(offset)], 0.0))
        runner.tick(1.0)
        pauses += runner.ended(job, asyncio.CancelledError(), 1.0).count(Pause(breaker=True))
    assert pauses == 1


def test_a_breaker_does_not_resume_delivery_during_shutdown() -> None:
    runner = broken()
    runner.stop(1.0, 30.0)
    assert [d for d in runner.tick(15.0) if isinstance(d, Resume)] == []


# -- hooks ---------------------------------------------------------------------------------


async def _hook(partitions: list[tuple[str, int]]) -> None:
    """It is the loop that calls it."""


def test_at_most_once_drops_the_queued_records_of_a_lost_partition() -> None:
    """The records are already settled, but the handler's state for the partition is gone."""
    runner = core(
        semantics="at_most_once", ordering="partition", dead_letter=None, on_assigned=_hook, on_revoked=_hook
    )
    place = ("orders", 0)
    runner.assigned({place: 3})
    assert begun(runner.deliver([record(5), record(6)], 0.0)) == []
    out = runner.assigned({})
    assert [d.text[:18] for d in out if isinstance(d, Warn)] == ["orders[0]@5 is los", "orders[0]@6 is los"]
    assert runner.waiting == 0
    assert begun(runner.opened([place], 1.0)) == []

    out = runner.deliver([record(7)], 1.0)
    assert begun(out) == []
    assert [type(d) for d in out if not isinstance(d, Warn)] == [Settle]


def test_at_most_once_drops_records_queued_behind_a_call_when_the_partition_is_reassigned() -> None:
    runner = core(semantics="at_most_once", ordering="partition", dead_letter=None, on_revoked=_hook)
    place = ("orders", 0)
    runner.assigned({place: 3})
    runner.opened([place], 0.0)
    (job,) = begun(runner.deliver([record(5), record(6)], 0.0))
    runner.assigned({place: 8})
    runner.opened([place], 0.1)
    assert begun(runner.ended(job, None, 0.2)) == []
    assert len(begun(runner.deliver([record(9)], 0.3))) == 1

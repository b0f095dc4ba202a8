"""The planner and the state machine together: each timer fires once, in order and never early."""

import math
from itertools import count
from random import Random

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.state.limits import StateLimits
from holdfast.cluster.state.schedules import find_schedule
from holdfast.cluster.timers.events import DelayedDropped, TicksSkipped
from holdfast.cluster.timers.planner import STEP_RECORDS, TimerPlanner
from holdfast.cluster.timers.timetable import SECOND_US
from holdfast.records import decode_batch
from holdfast.storage import delayed, partitions
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2, records_pb2, timers_pb2
from tests.support.replica_kit import T0, Replica, delete

_ids = count()


def delay(*changes, topic_id=1):
    """A transaction of (name, due time, value); a due time of 0 cancels."""
    op = log_pb2.TransactOp(transaction_id=next(_ids).to_bytes(16), keep_ms=60_000)
    blobs = [records_pb2.Record(value=value).SerializeToString() for _, _, value in changes]
    for (name, due_us, _), blob in zip(changes, blobs, strict=True):
        op.delays.add(topic_id=topic_id, name=name, due_us=due_us, length=len(blob))
    return encode_op(log_pb2.Op(transact=op), blobs)


def set_schedule(name="s", next_us=T0, topic_id=1, value=b"", every_us=SECOND_US, **fields):
    schedule = timers_pb2.Schedule(name=name, record={"value": value}, every_us=every_us, **fields)
    op = log_pb2.SetScheduleOp(schedule=schedule, topic_id=topic_id, next_us=next_us)
    return encode_op(log_pb2.Op(set_schedule=op))


def delete_schedule(name="s", topic_id=1):
    return encode_op(log_pb2.Op(delete_schedule=log_pb2.DeleteScheduleOp(name=name, topic_id=topic_id)))


def plan(replica, now_us):
    planner = TimerPlanner()
    return [planner.encode(step) for step in planner.plan(replica.w, now_us)]


def drain(replica, now_us):
    planner, events = TimerPlanner(), []
    while steps := planner.plan(replica.w, now_us):
        for step in steps:
            replica.do(planner.encode(step))
            events += step.events
    return events


def appended(replica, topic_id=1):
    """The event time and value of each record of partition 0."""
    rows = partitions.index_scan(replica.w, topic_id, 0, 0)
    batches = [decode_batch(partitions.read_batch(replica.w, row)) for row in rows]
    return [pair for batch in batches for pair in zip(batch.timestamps_us, batch.values, strict=True)]


@pytest.fixture
def replica():
    made = Replica()
    made.topic("t")
    return made


def test_delivering_the_earliest_record_leaves_the_later_ones(replica):
    # nats-io/nats-server#8423 deleted the records that had been scheduled before the earliest one.
    for name, due in (("d", 40), ("b", 20), ("c", 20), ("a", 10)):
        replica.do(delay((name, T0 + due, name.encode())))
    assert TimerPlanner().due(replica.w) == T0 + 10
    assert plan(replica, T0 + 9) == []
    drain(replica, T0 + 10)
    assert appended(replica) == [(T0 + 10, b"a")]
    drain(replica, T0 + 40)
    assert [value for _, value in appended(replica)] == [b"a", b"b", b"c", b"d"]
    assert TimerPlanner().due(replica.w) == math.inf


@pytest.mark.parametrize("seed", [pytest.param(0, marks=pytest.mark.quick), *range(1, 8)])
def test_stale_plans_race_with_replacements_and_cancellations(replica, seed):
    rng, now = Random(seed), T0
    waiting, expected, in_flight = {}, [], []
    for number in range(300):
        now += rng.randrange(4)
        if rng.random() < 0.5:
            changes = [
                (rng.choice("abcdef"), now + rng.randrange(20), b"%d.%d" % (number, n))
                if rng.random() < 0.7
                else (rng.choice("abcdef"), 0, b"")
                for n in range(rng.randint(1, 3))
            ]
            outcomes = replica.do(delay(*changes)).transact.delays
            for (name, due_us, value), outcome in zip(changes, outcomes, strict=True):
                assert outcome.was_waiting == (waiting.pop(name, None) is not None)
                if due_us:
                    waiting[name] = (due_us, value)
        elif rng.random() < 0.5 or not in_flight:
            due = {name: each for name, each in waiting.items() if each[0] <= now}
            in_flight += [(op, due) for op in plan(replica, now)]
        else:
            op, due = in_flight.pop(rng.choice((-1, -1, 0)))
            if due.items() <= waiting.items():
                replica.do(op)
                expected += sorted((waiting.pop(name) for name in due), key=lambda each: each[0])
            else:
                assert replica.refused(op)[0] == "FENCED"
        assert delayed.totals(replica.w).records == len(waiting) == replica.w.count(Table.DELAYED)
    assert appended(replica) == expected
    assert len(expected) > 5


def test_the_summary_follows_the_first_record(replica):
    replica.do(delay(("b", T0 + 2, b""), ("c", T0 + 3, b"")))
    for change, first in ((("a", T0 + 1, b""), 1), (("a", T0 + 4, b""), 2), (("b", 0, b""), 3)):
        replica.do(delay(change))
        assert list(delayed.earliest(replica.w)) == [(1, T0 + first)]
        assert next(delayed.scan(replica.w, 1)).due_us == T0 + first
    drain(replica, T0 + 4)
    assert list(delayed.earliest(replica.w)) == []


def test_a_repeated_transaction_does_not_delay_its_record_again(replica):
    op = delay(("a", T0, b"v"))
    first = replica.do(op).transact.delays
    drain(replica, T0)
    assert replica.do(op).transact.delays == first
    assert plan(replica, T0) == []


def test_at_the_limits_records_can_still_be_replaced_and_cancelled():
    replica = Replica(StateLimits(max_delayed=2, max_delayed_bytes=20, max_delay_changes=3, max_schedules=1))
    replica.topic("t")
    replica.do(delay(("a", T0, b"1"), ("b", T0, b"2")))
    assert replica.refused(delay(("c", T0, b"3"))) == ("LIMIT_EXCEEDED", {"limit": "2"})
    assert replica.refused(delay(("a", T0, bytes(16)))) == ("LIMIT_EXCEEDED", {"limit": "20"})
    assert replica.refused(delay(*[("a", 0, b"")] * 4))[0] == "TRANSACTION_TOO_LARGE"
    assert replica.refused(delay(("a", 0, b""), ("x" * 257, T0, b"")))[1] == {"field": "name"}
    replica.do(delay(("a", T0, bytes(15))))
    replica.do(delay(("c", T0, b"3"), ("b", 0, b"")))
    replica.do(set_schedule())
    assert replica.refused(set_schedule("other")) == ("LIMIT_EXCEEDED", {"limit": "1"})
    replica.do(set_schedule(value=b"replaced"))


def test_below_level_4_timers_are_unknown():
    replica = Replica(level=3)
    replica.topic("t")
    assert replica.refused(delay(("a", T0, b"v")))[0] == "INVALID_ARGUMENT"
    assert replica.refused(set_schedule())[0] == "INVALID_ARGUMENT"


def test_the_records_of_a_deleted_topic_are_dropped_and_reported(replica):
    replica.do(delay(*[(str(n), T0 + 10**12, b"v") for n in range(300)]))
    replica.do(delete("t"))
    successor = replica.topic("t")
    assert drain(replica, T0) == [DelayedDropped(1, 256), DelayedDropped(1, 44)]
    assert delayed.totals(replica.w) == (0, 0)
    assert appended(replica, successor) == []


def test_overdue_topics_take_turns_and_a_held_topic_waits():
    replica, planner = Replica(), TimerPlanner()
    for name in "abcdef":
        replica.do(delay(*[(str(n), T0, b"") for n in range(2 * STEP_RECORDS)], topic_id=replica.topic(name)))
    planner.hold(2, T0 + 5)
    assert [step.topic_id for step in planner.plan(replica.w, T0)] == [1, 3, 4, 5]
    assert [step.topic_id for step in planner.plan(replica.w, T0 + 5)] == [6, 1, 2, 3]


def test_a_tick_fires_once_however_often_it_is_proposed(replica):
    replica.do(set_schedule(value=b"v"))
    (op,) = plan(replica, T0)
    replica.do(op)
    assert replica.refused(op)[0] == "FENCED"
    assert appended(replica) == [(T0, b"v")]
    (op,) = plan(replica, T0 + SECOND_US)
    replica.do(delete_schedule())
    assert replica.refused(op)[0] == "FENCED"
    replica.do(set_schedule(value=b"new", next_us=T0 + SECOND_US))
    assert replica.refused(op)[0] == "FENCED"


def test_a_schedule_keeps_its_next_tick_unless_its_timing_changes(replica):
    replica.do(set_schedule())
    replica.do(set_schedule(next_us=T0 + 1, value=b"other"))
    assert find_schedule(replica.w, "s").next_us == T0
    drain(replica, T0)
    # The caller worked out its first tick just before the old definition fired the same one.
    replica.do(set_schedule(next_us=T0, value=b"slower", every_us=2 * SECOND_US))
    drain(replica, T0)
    drain(replica, T0 + 2 * SECOND_US)
    assert appended(replica) == [(T0, b"other"), (T0 + 2 * SECOND_US, b"slower")]


def test_missed_ticks_are_made_up_for_in_bounded_steps(replica):
    replica.do(set_schedule(topic="t", missed=timers_pb2.MISSED_TICKS_ALL))
    events = drain(replica, T0 + 1_499 * SECOND_US)
    assert [time for time, _ in appended(replica)] == [T0 + n * SECOND_US for n in range(500, 1_500)]
    assert [each for each in events if isinstance(each, TicksSkipped)] == [TicksSkipped("s", "t", T0)]
    assert len(list(partitions.index_scan(replica.w, 1, 0, 0))) == 4


def test_a_schedule_that_cannot_fire_does_not_stop_the_others(replica):
    replica.do(set_schedule("a", every_us=0, cron="* * * * *", timezone="Europe/Newtown"))
    replica.do(set_schedule("b"))
    (step,) = TimerPlanner().plan(replica.w, T0)
    assert "schedule 'a' cannot fire: unknown time zone" in step.problem
    assert [tick.name for tick in step.op.ticks] == ["b"]


def test_the_topic_of_a_schedule_cannot_be_deleted(replica):
    replica.do(set_schedule())
    assert replica.refused(delete("t")) == ("FAILED_PRECONDITION", {"topic": "t", "schedule": "s"})
    replica.do(delete_schedule())
    replica.do(delete("t"))


def test_a_change_is_refused_if_rights_were_checked_for_another_topic(replica):
    other = replica.topic("other")
    replica.do(set_schedule())
    assert replica.refused(set_schedule(topic_id=other, topic="other"))[0] == "UNAVAILABLE"
    assert replica.refused(delete_schedule(topic_id=other))[0] == "UNAVAILABLE"


@pytest.mark.parametrize("at_once", [1, 8])
def test_records_without_a_key_take_turns_among_the_partitions_of_their_topic(at_once):
    replica, planner = Replica(), TimerPlanner()
    topic_ids = [replica.topic(name, partitions=4) for name in "ab"]
    for _ in range(8 // at_once):
        for topic_id in topic_ids:
            replica.do(delay(*[(str(n), T0, b"job") for n in range(at_once)], topic_id=topic_id))
        for step in planner.plan(replica.w, T0):
            replica.do(planner.encode(step))
    ends = [partitions.read_state(replica.w, each, n) for each in topic_ids for n in range(4)]
    assert [state and state.next_offset for state in ends] == [2] * 8

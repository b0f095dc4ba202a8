"""RewindClockOp brings stored times back from the future, in bounded steps."""

from __future__ import annotations

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.log.lag import LagReader
from holdfast.cluster.state.limits import StateLimits
from holdfast.cluster.state.retention import plan_trims
from holdfast.cluster.state.rewind import plan_rewind
from holdfast.storage import idempotency, partitions, producers
from holdfast.storage.retries import NEVER_US
from holdfast.v1 import log_pb2
from tests.support.digests import recompute_digest
from tests.support.replica_kit import Replica, append, digest, keyed
from tests.support.settle_kit import define, flow, item, settle, waiting

SECOND = 1_000_000
YEAR = 365 * 86_400 * SECOND
STEPS = StateLimits(step_rows=2, scan_rows=3)


def step(**fields):
    return encode_op(log_pb2.Op(rewind_clock=log_pb2.RewindClockOp(**fields)))


def rewind(replica):
    """Run all steps, and return their number."""
    result, steps = replica.do(step()), 1
    while result.more:
        result, steps = replica.do(encode_op(log_pb2.Op(rewind_clock=result.next_rewind))), steps + 1
    return steps


def fill(replica, topic_id, batches):
    for _ in range(batches):
        replica.time_us += 10 * SECOND
        replica.do(append(topic_id))


def test_batches_from_the_future_count_as_appended_with_the_next_one():
    replica = Replica(STEPS)
    topic_id = replica.topic("t", retention_ms=100_000)
    define(replica, "g")
    began = replica.time_us
    fill(replica, topic_id, 3)
    replica.time_us += YEAR
    fill(replica, topic_id, 9)
    replica.time_us -= YEAR
    rewind(replica)
    fill(replica, topic_id, 4)

    def at(seconds):
        return partitions.offset_at_time(replica.w, topic_id, 0, began + seconds * SECOND, "append")

    def trimmed(seconds):
        return [op.trim.before_offset for op in plan_trims(replica.w, began + seconds * SECOND)]

    assert [at(seconds) for seconds in (0, 25, 35, 125, 135, 155, 165)] == [0, 2, 3, 3, 13, 15, 16]
    assert [trimmed(seconds) for seconds in (105, 135, 225, 235, 265)] == [[], [3], [3], [13], [16]]
    replica.do(settle("g", flow(floor=5)))
    (lag,) = LagReader(replica.w).group("g")
    assert (lag.oldest_append_us - began) // SECOND == 130
    state = partitions.read_state(replica.w, topic_id, 0)
    assert recompute_digest(replica.w, topic_id, 0).digest == state.digest


def test_retries_keys_and_producers_return_and_a_repeat_changes_nothing():
    replica = Replica(STEPS)
    topic_id = replica.topic("t", 4, idempotency_ttl_ms=60_000)
    define(replica, "g")
    replica.do(append(topic_id, [(0, 9)]))
    replica.do(settle("g", flow(retries=[item(0, delay_ms=3_600_000, error="before")])))
    untouched = waiting(replica.w, "g")[0]
    replica.time_us += YEAR
    for partition, keys in enumerate(("abc", "d", "e", "f")):
        replica.do(keyed(topic_id, (partition, keys)))
        replica.do(append(topic_id, [(partition, 1)], producer=7))
    failures = [item(offset, delay_ms=1_000, error="ahead") for offset in range(1, 6)]
    replica.do(settle("g", flow(retries=[*failures, item(6, log_pb2.RETRY_CAUSE_PARK)])))
    replica.time_us -= YEAR

    assert rewind(replica) > 8
    now = replica.time_us
    rows = waiting(replica.w, "g")
    assert (rows.pop(0), rows.pop(6).due_us) == (untouched, NEVER_US)
    assert [row.due_us <= now for row in rows.values()] == [True] * 5
    for key in "abcdef":
        assert idempotency.read(replica.w, topic_id, digest(key), now + 59 * SECOND) is not None
    assert len(list(idempotency.expired(replica.w, now + 60 * SECOND))) == 6
    assert all(producers.read(replica.w, topic_id, n, 7).last_time_us <= now for n in range(4))
    before = replica.dump()
    rewind(replica)
    assert replica.dump() == before


def test_the_leader_and_the_caller_share_the_steps_from_the_stored_place():
    replica = Replica(STEPS)
    replica.topic("t", 12)
    assert plan_rewind(replica.w) is None
    second = replica.do(step()).next_rewind
    planned = plan_rewind(replica.w)
    assert planned.rewind_clock == second
    third, fourth = (replica.do(encode_op(planned)).next_rewind for _ in range(2))
    assert second.start < third.start < fourth.start
    assert replica.do(step()).next_rewind == second, "a new rewind must look at all rows again"
    while replica.do(encode_op(planned)).more:
        pass
    assert plan_rewind(replica.w) is None


def test_a_rewind_goes_on_when_the_level_rises_between_its_steps():
    replica = Replica(STEPS, level=11)
    replica.topic("t", 12)
    second = replica.do(step()).next_rewind
    assert plan_rewind(replica.w) is None
    replica.follow(12)
    third = replica.do(step(start=second.start)).next_rewind
    assert third.start > second.start
    assert plan_rewind(replica.w).rewind_clock == third


def test_it_needs_level_4_and_a_step_that_exists():
    assert Replica(level=3).refused(step())[0] == "INVALID_ARGUMENT"
    assert Replica().refused(step(table=4))[0] == "INVALID_ARGUMENT"
    assert Replica().refused(step(start=bytes(600)))[0] == "INVALID_ARGUMENT"

"""Rounds of compaction and the freeing of log entries, over the real state machine."""

from __future__ import annotations

import random

import pytest

from holdfast.cluster.commands import encode_audited, encode_op
from holdfast.cluster.compaction.planning import plan_round
from holdfast.cluster.compaction.reclaiming import Reclaiming
from holdfast.cluster.compaction.round import Round
from holdfast.records import encode_batch
from holdfast.storage import compactions, partitions, topics, waste
from holdfast.v1 import log_pb2
from tests.support.replica_kit import Replica, trim, update
from tests.support.rewrite_kit import framed, put, records, removal

from .kit import SECOND, drive, let_log_go, stored_bytes

PLENTY = 1 << 30


def compacted(*batches):
    """Make a topic that is compacted after a second and keeps tombstones for ten."""
    replica = Replica()
    topic = replica.topic(compact_after_ms=1_000, tombstone_ttl_ms=10_000)
    for batch in batches:
        replica.do(put(topic, *batch.split()))
    return replica, topic


def compact(replica, topic, after=0, memory=PLENTY):
    """Let seconds pass, and run all rounds that are possible then."""
    replica.time_us += int(after * SECOND)
    now_us, rounds = replica.time_us, []
    while (plan := plan_round(replica.w, topic, 0, now_us)) is not None:
        rounds.append(drive(replica, Round(plan, memory)))
    return rounds


def table(found):
    return {
        key: value for key, value in dict(it.split("=") for it in found.values()).items() if key and value
    }


def test_the_latest_record_of_each_key_and_records_without_a_key_stay():
    replica, topic = compacted("a=1 b=1 =x", "a=2 =", "c=1 a=3 c=2")
    (done,) = compact(replica, topic, after=1)
    assert records(replica.w, topic) == {1: "b=1", 2: "=x", 4: "=", 6: "a=3", 7: "c=2"}
    assert (done.removed, done.keyless) == (3, 2)
    assert compact(replica, topic, after=100) == []


def test_a_record_stays_until_its_successor_is_old_enough():
    """A replay that ends before the successor still finds a value of the key."""
    replica, topic = compacted("a=1")
    compact(replica, topic, after=60)
    replica.do(put(topic, "a=2"))
    compact(replica, topic, after=0.999)
    assert list(records(replica.w, topic)) == [0, 1]
    compact(replica, topic, after=0.001)
    assert list(records(replica.w, topic)) == [1]


def test_the_time_of_a_tombstone_begins_when_the_older_records_are_gone():
    replica, topic = compacted("a=1 b=1", "a=")
    compact(replica, topic, after=1_000)
    replica.do(put(topic, "b="))
    compact(replica, topic, after=9.9)
    assert records(replica.w, topic) == {2: "a=", 3: "b="}
    compact(replica, topic, after=0.2)
    assert records(replica.w, topic) == {3: "b="}
    compact(replica, topic, after=10)
    assert (records(replica.w, topic), compactions.read(replica.w, topic, 0).tombstones) == ({}, ())


def test_with_many_times_no_tombstone_expires_early():
    replica, topic = compacted()
    replica.do(update("t", tombstone_ttl_ms=80_000))
    for number in range(100):
        replica.do(put(topic, f"k{number}="))
        compact(replica, topic, after=1)
        left = number + 1 - partitions.read_state(replica.w, topic, 0).rewrites.removed
        assert min(number + 1, 80) <= left <= 84
    assert len(compactions.read(replica.w, topic, 0).tombstones) <= 64


def test_a_crash_at_any_step_never_brings_a_deleted_key_back():
    """nats-io/nats-server#8505: a purged key came back after its marker had expired and a kill."""
    replica, topic = compacted(*(f"a={n} k{n}=1" for n in range(600)), "a=")
    replica.time_us += 1_000 * SECOND
    crashes = 0
    while (plan := plan_round(replica.w, topic, 0, replica.time_us)) is not None:
        work, op = Round(plan, PLENTY), None
        while op is None:
            op = work.step(replica.w)
        # The leader dies: once before its operation is durable, and once after.
        replica.store.commit()
        replica.do(op)
        replica.store.abort()
        replica.machine.reset()
        assert "a" not in table(records(replica.w, topic))
        replica.do(op)
        assert "a" not in table(records(replica.w, topic))
        replica.time_us += 1_000 * SECOND
        crashes += 1
    assert crashes > 3
    assert list(records(replica.w, topic).values()) == [f"k{n}=1" for n in range(600)]


def test_with_little_memory_more_rounds_give_the_same_result():
    batches = [" ".join(f"k{(7 * n + at) % 50}={n}" for at in range(10)) for n in range(40)]
    (small, topic), (large, _) = compacted(*batches), compacted(*batches)
    assert len(compact(small, topic, after=1, memory=3_000)) > 5
    assert len(compact(large, topic, after=1)) == 1
    assert records(small.w, topic) == records(large.w, topic)
    assert len(records(small.w, topic)) == 50


@pytest.mark.parametrize("change", [{"compact_after_ms": 0}, {"compact_after_ms": 3_600_000}])
def test_a_round_ends_when_the_topic_is_to_keep_more(change):
    replica, topic = compacted("a=1", "a=2")
    work = Round(plan_round(replica.w, topic, 0, replica.time_us + SECOND), PLENTY)
    work.step(replica.w)
    replica.do(update("t", **change))
    assert not drive(replica, work).is_complete
    assert len(records(replica.w, topic)) == 2


def test_without_any_reserve_whole_batches_go_and_the_rest_follows_later():
    replica, topic = compacted("a=1", "a=2 b=1", "a=3")
    replica.time_us += SECOND
    work = drive(replica, Round(plan_round(replica.w, topic, 0, replica.time_us), PLENTY), full=True)
    assert (work.lacked_room, work.is_complete, list(records(replica.w, topic))) == (True, False, [1, 2, 3])
    compact(replica, topic)
    assert list(records(replica.w, topic)) == [2, 3]


def test_a_small_change_in_a_large_partition_waits():
    replica, topic = compacted(" ".join(f"k{n}=1" for n in range(5_000)))
    compact(replica, topic, after=1)
    replica.do(put(topic, "k1=2"))
    due = [plan_round(replica.w, topic, 0, replica.time_us + at * SECOND).is_due for at in (1, 5, 7)]
    assert due == [False, False, True]


def test_space_is_used_again_although_another_topic_shares_every_entry():
    replica, topic = compacted()
    other, sizes = replica.topic("kept"), []
    for lap in range(6):
        for n in range(20):
            replica.run(put(topic, f"k{n}={'x' * 5_000}"), put(other, f"={lap}/{n}"))
        compact(replica, topic, after=1)
        let_log_go(replica)
        drive(replica, Reclaiming(replica.time_us))
        let_log_go(replica)
        sizes.append(stored_bytes(replica))
    assert sizes[-1] < 1.25 * sizes[0]
    assert list(records(replica.w, other).values()) == [f"={lap}/{n}" for lap in range(6) for n in range(20)]


def test_an_entry_is_left_alone_while_it_is_mostly_wanted_or_in_the_log():
    replica, topic = compacted()
    other = replica.topic("kept")
    replica.run(put(topic, "a=small"), put(other, "=" + "x" * 5_000))
    let_log_go(replica)
    replica.run(put(topic, "a=" + "x" * 5_000), put(other, "=small"))
    replica.do(put(topic, "a=3"))
    compact(replica, topic, after=1)
    drive(replica, Reclaiming(replica.time_us))
    assert not partitions.read_state(replica.w, other, 0).rewrites.changed_at


def test_audit_records_and_moved_batches_are_found_in_their_entries():
    replica, topic = compacted()
    audited = encode_audited(None, encode_batch([b"who"], [b"what"]), 0)
    transact = log_pb2.Op(transact=log_pb2.TransactOp(transaction_id=bytes(16), keep_ms=1_000))
    batch = encode_batch([b"1"], [b"t"])
    transact.transact.appends.add(topic_id=topic).batches.add(count=1, length=len(batch))
    big = "".join(random.Random(1).choices("abcdefgh", k=9_000))
    results = replica.run(put(topic, f"a={big}", f"b={big}"), audited, encode_op(transact, [batch])).results
    assert not any(result.HasField("error") for result in results)
    for key in "ab":
        replica.do(put(topic, f"{key}=2"))
        compact(replica, topic, after=1)
        let_log_go(replica)
        drive(replica, Reclaiming(replica.time_us))
    let_log_go(replica)
    assert (list(waste.scan(replica.w)), stored_bytes(replica) < 2_000) == ([], True)
    assert records(replica.w, topics.find(replica.w, "holdfast.audit").id) == {0: "what=who"}


@pytest.mark.parametrize("seed", range(12))
def test_the_state_of_all_keys_never_changes_beside_erases_trims_and_moves(seed):
    draw = random.Random(seed)
    replica, topic = compacted()
    other, written = replica.topic("kept"), {}

    def disturb():
        pick = draw.random()
        if pick < 0.3:
            new = [
                f"{draw.choice('abcdefg')}={draw.choice(['', len(written)])}"
                for _ in range(draw.randint(1, 4))
            ]
            replica.run(put(topic, *new), put(other, "=1"))
            written.update(enumerate(new, partitions.read_state(replica.w, topic, 0).next_offset - len(new)))
        elif pick < 0.33:
            erased = [at for at, record in written.items() if record.startswith("a=")]
            if draft := removal(replica.w, topic, *erased):
                replica.do(framed(draft))
            for at in erased:
                del written[at]
        elif pick < 0.35:
            replica.do(trim(topic, 0, max(written, default=0) // 2))
            start = partitions.read_state(replica.w, topic, 0).start_offset
            for at in [at for at in written if at < start]:
                del written[at]
        found = records(replica.w, topic)
        assert found.items() <= written.items()
        assert table(found) == table(written)

    for _ in range(25):
        disturb()
        replica.time_us += draw.choice((0, SECOND, 6 * SECOND))
        if (plan := plan_round(replica.w, topic, 0, replica.time_us)) is not None:
            drive(replica, Round(plan, draw.choice((300, PLENTY))), disturb)
        let_log_go(replica)
        drive(replica, Reclaiming(replica.time_us), disturb)
    compact(replica, topic, after=1)
    compact(replica, topic, after=11)
    assert len(records(replica.w, topic)) == len(table(written))
    assert len(records(replica.w, other)) == partitions.read_state(replica.w, other, 0).next_offset

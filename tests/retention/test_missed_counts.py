"""The count of missed records does bounded work in each entry, and leaves no group out."""

from __future__ import annotations

from holdfast.cluster.commands import encode_op
from holdfast.cluster.state.group_view import stored
from holdfast.cluster.state.limits import StateLimits
from holdfast.cluster.state.missed import split_trim
from holdfast.cluster.state.retention import plan_trims
from holdfast.storage import cursors, groups, partitions
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.archive_kit import archive_topic
from tests.support.replica_kit import Replica
from tests.support.rewrite_kit import framed, put, removal
from tests.support.settle_kit import flow, grow, settle, sweep


def define(replica, name):
    op = log_pb2.PutGroupOp(group=name, definition=bus_pb2.GroupDefinition(topics=["t"]))
    replica.do(encode_op(log_pb2.Op(put_group=op)))


def behind(names):
    replica = Replica(StateLimits(scan_rows=4))
    replica.topic("t")
    replica.do(grow(1, 0, 10))
    for name in names:
        define(replica, name)
        replica.do(settle(name, flow(offsets=[0, 3])))
    return replica


def counts(replica):
    return [
        stored(groups.read(replica.w, name)).missed_records.count for name in groups.list_groups(replica.w)
    ]


def test_a_deletion_counts_in_steps_despite_sweeps_and_a_new_topic_of_its_name():
    replica = behind("abcde")
    replica.do(encode_op(log_pb2.Op(delete_topic=log_pb2.DeleteTopicOp(name="t"))))
    assert counts(replica) == [8, 8, 0, 0, 0]
    replica.time_us += 1
    replica.topic("t")
    define(replica, "later")
    while replica.do(sweep()).more:
        pass
    while ops := plan_trims(replica.w, replica.time_us):
        replica.do(encode_op(ops[0]))
    assert counts(replica) == [8, 8, 8, 8, 8, 0]
    assert cursors.deletion(replica.w, 1) is None


def test_a_trim_is_refused_if_moves_since_its_plan_are_forgotten(monkeypatch):
    monkeypatch.setattr(cursors, "KEPT_MOVES", 2)
    replica = behind("abc")
    trim = log_pb2.TrimOp(topic_id=1, before_offset=10, groups_behind=["a", "b"], next_move=1)
    assert replica.refused(encode_op(log_pb2.Op(trim=trim)))[0] == "FENCED"
    trim.next_move = 2
    replica.do(encode_op(log_pb2.Op(trim=trim)))
    assert counts(replica) == [8, 8, 8]


def test_a_trim_for_many_groups_counts_in_steps_and_drops_last():
    replica = behind("abcde")
    trim = log_pb2.TrimOp(topic_id=1, before_offset=10, groups_behind=list("abcd"), next_move=5)
    seen = []
    for op in split_trim(trim, max_groups=3):
        replica.do(encode_op(op))
        seen.append((counts(replica), partitions.read_state(replica.w, 1, 0).start_offset))
    assert seen == [([8, 8, 8, 0, 0], 0), ([8, 8, 8, 8, 8], 10)]


def test_a_trim_counts_archived_records_but_not_the_erased_ones():
    replica = Replica()
    replica.topic("t")
    for n in range(6):
        replica.do(put(1, f"a={n}", f"b={n}"))
    define(replica, "a")
    replica.do(framed(removal(replica.w, 1, 1, 2)))
    archive_topic(replica, 1, {}, below=8)
    replica.do(encode_op(log_pb2.Op(trim=log_pb2.TrimOp(topic_id=1, before_offset=10, groups_behind=["a"]))))
    assert counts(replica) == [8]

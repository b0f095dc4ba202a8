"""Audited operations: a change and its record, both or neither."""

from __future__ import annotations

import pytest

from holdfast.cluster.commands import encode_audited, encode_entry, encode_op
from holdfast.cluster.state.audited import AUDIT_TOPIC
from holdfast.cluster.state.events import OperationRefused
from holdfast.cluster.state.limits import StateLimits
from holdfast.cluster.state.operations import OPERATIONS, Operation
from holdfast.records import decode_batch, encode_batch
from holdfast.storage import groups, partitions, topics
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2, topics_pb2
from tests.support.access_kit import change
from tests.support.digests import recompute_digest
from tests.support.replica_kit import T0, Replica, append, create, trim
from tests.support.transact_kit import transaction

WHEN = T0 - 5


def audited(framed: bytes, what: str = "change", size: int = 0) -> bytes:
    """The same operation with a record."""
    length = int.from_bytes(framed[:4])
    op, blob = log_pb2.Op.FromString(framed[8 : 8 + length]), framed[8 + length :]
    record = encode_batch([what.encode().ljust(size)], timestamps_us=WHEN)
    return encode_audited(op, record, WHEN, [blob] if blob else [])


def op(**fields: object) -> bytes:
    return encode_op(log_pb2.Op(**fields))


def trail(replica: Replica) -> list[str]:
    """What the audit topic holds."""
    topic = topics.find(replica.w, AUDIT_TOPIC)
    if topic is None:
        return []
    return [
        value.decode()
        for row in partitions.index_scan(replica.w, topic.id, 0, 0)
        for value in decode_batch(partitions.read_batch(replica.w, row)).values
    ]


def test_a_change_and_its_audit_record_are_applied_together() -> None:
    replica = Replica()
    applied = replica.run(audited(create("orders", 2), "made orders"))
    (result,) = applied.results
    assert (result.topic.name, result.topic.id) == ("orders", 1)
    assert applied.topics_changed
    assert applied.touched == {(2, 0)}
    made = topics.find(replica.w, AUDIT_TOPIC)
    assert made is not None
    assert (made.partitions, made.retention_ms, made.retention_bytes, made.max_record_bytes) == (1, 0, 0, 0)
    (row,) = partitions.index_scan(replica.w, made.id, 0, 0)
    assert (row.min_timestamp_us, row.max_timestamp_us) == (WHEN, WHEN)

    assert replica.run(audited(encode_op(change(("a publish b",))), "allowed a")).access_changed
    assert trail(replica) == ["made orders", "allowed a"]


@pytest.mark.parametrize(
    ("first", "again"),
    [
        (create("t"), create("t", if_not_exists=True)),
        (encode_op(change(("a publish b",))), encode_op(change(("a publish b",)))),
        (op(update_topic={"name": "old", "limits": {"retention_ms": 5}}),) * 2,
        (op(put_group={"group": "g", "definition": {"topics": ["old"]}}),) * 2,
    ],
)
def test_an_operation_that_changes_nothing_leaves_no_record(first: bytes, again: bytes) -> None:
    replica = Replica()
    replica.topic("old")
    assert not replica.run(audited(first, "first")).results[0].HasField("error")
    assert trail(replica) == ["first"]
    assert not replica.run(audited(again, "again")).results[0].HasField("error")
    assert trail(replica) == ["first"]


@pytest.mark.parametrize(("second", "is_change"), [(7, False), (8, True)])
def test_the_order_of_a_stored_map_is_no_change(monkeypatch, second, is_change) -> None:
    def write(w, *pairs):
        parts = (log_pb2.GroupRow(missed=dict([pair])).SerializeToString() for pair in pairs)
        groups.write(w, "g", groups.GroupRow(0, 1, b"".join(parts)))
        return log_pb2.OpResult()

    # No operation writes such a row again without a change, so this test gives one that rule.
    rewriting = Operation(lambda context, _: write(context.w, (2, second), (1, 5)))
    monkeypatch.setitem(OPERATIONS, "pause_group", rewriting)
    replica = Replica()
    write(replica.w, (1, 5), (2, 7))
    replica.do(audited(op(pause_group={"group": "g"})))
    assert trail(replica) == ["change"] * is_change


def test_a_repeated_transaction_is_recorded_once() -> None:
    replica = Replica()
    replica.topic("t")
    moved = transaction(1, [(1, {0: [b"x", b"y"]})])
    assert not replica.do(audited(moved, "moved two")).transact.repeated_call
    assert replica.do(audited(moved, "moved two")).transact.repeated_call
    assert trail(replica) == ["moved two"]


def test_a_refused_operation_leaves_no_record() -> None:
    seen: list[object] = []
    replica = Replica(events=seen.append)
    replica.topic("t")
    assert replica.refused(audited(create("t")))[0] == "TOPIC_EXISTS"
    assert replica.refused(audited(transaction(1, [(9, {0: [b"x"]})])))[0] == "UNKNOWN_TOPIC"
    assert trail(replica) == []
    assert OperationRefused("create_topic", "TOPIC_EXISTS") in seen


def test_the_deletion_of_the_audit_topic_is_itself_recorded() -> None:
    replica = Replica()
    replica.do(audited(create("t"), "made t"))
    replica.do(audited(op(delete_topic={"name": AUDIT_TOPIC}), "deleted the trail"))
    assert trail(replica) == ["deleted the trail"]


def test_a_user_made_audit_topic_takes_records_despite_its_limits() -> None:
    replica = Replica()
    replica.topic(
        AUDIT_TOPIC, 3, max_record_bytes=1, retention_ms=1, retention_bytes=1, idempotency_ttl_ms=1000
    )
    replica.do(audited(create("t"), "made t", size=1000))
    replica.do(audited(create("u"), "made u", size=1000))
    assert [text.strip() for text in trail(replica)] == ["made t", "made u"]


def test_the_audit_topic_is_created_even_at_the_limit_of_topics() -> None:
    replica = Replica(StateLimits(max_topics=2, max_partitions=2))
    replica.topic("a")
    replica.topic("b")
    assert replica.refused(audited(create("c")))[0] == "LIMIT_EXCEEDED"
    replica.do(audited(op(delete_topic={"name": "a"}), "deleted a"))
    replica.do(audited(op(update_topic={"name": "b", "limits": {"retention_ms": 5}}), "changed b"))
    assert trail(replica) == ["deleted a", "changed b"]
    assert replica.refused(create("c"))[0] == "LIMIT_EXCEEDED"  # the topic counts from now on


@pytest.mark.parametrize("length", [0, 10_000, (64 << 10) + 1])
def test_a_malformed_audit_record_refuses_the_change(length: int) -> None:
    replica = Replica()
    wrapped = log_pb2.AuditedOp(
        op=log_pb2.Op(create_topic=log_pb2.CreateTopicOp(name="t")), batch_length=length
    )
    blob = b"x" * (length if length > 10_000 else 100)
    assert replica.refused(encode_op(log_pb2.Op(audited=wrapped), [blob]))[0] == "MALFORMED_BATCH"
    assert topics.find(replica.w, "t") is None


def test_a_change_outside_the_state_machine_is_recorded() -> None:
    replica = Replica()
    for what in ("added n4", "removed n1"):
        replica.do(encode_audited(None, encode_batch([what.encode()]), WHEN))
    assert trail(replica) == ["added n4", "removed n1"]


def test_nested_and_empty_audited_operations_are_refused() -> None:
    replica = Replica()
    assert replica.refused(audited(audited(create("t"))))[0] == "INVALID_ARGUMENT"
    assert replica.refused(audited(op()))[0] == "INVALID_ARGUMENT"


def test_an_audited_operation_is_refused_below_its_feature_level() -> None:
    replica = Replica(level=2)
    assert replica.refused(audited(create("t")))[0] == "INVALID_ARGUMENT"


def test_references_to_the_entry_are_counted() -> None:
    """An entry with appends, audited changes and trims around each other is dropped with its last batch."""
    replica = Replica()
    replica.topic("t")
    replica.run(
        append(1, [(0, 2)]),
        audited(create("u"), "made u"),
        audited(transaction(1, [(1, {0: [b"x"]})]), "moved"),
        append(1, [(0, 1)]),
        audited(op(delete_topic={"name": "t"}), "deleted t"),
        audited(create("t"), "made t again"),
    )
    assert trail(replica) == ["made u", "moved", "deleted t", "made t again"]
    audit = topics.find(replica.w, AUDIT_TOPIC)
    assert audit is not None
    state = partitions.read_state(replica.w, audit.id, 0)
    assert state is not None
    assert recompute_digest(replica.w, audit.id, 0) == (state.digest, 0)
    (left,) = replica.w.scan(Table.REFS)
    assert int.from_bytes(left[1][:4]) == 4
    replica.do(trim(audit.id, 0, 4))
    assert not list(replica.w.scan(Table.REFS))


def test_replicas_agree_however_entries_are_cut() -> None:
    ops = [audited(create(name), f"made {name}") for name in "abc"]
    ops.append(audited(op(delete_topic=log_pb2.DeleteTopicOp(name="a")), "deleted a"))
    limits = topics_pb2.TopicLimits(retention_ms=5)
    ops.append(audited(op(update_topic=log_pb2.UpdateTopicOp(name="b", limits=limits)), "changed b"))
    one, other = Replica(), Replica()
    together = one.entry(encode_entry(T0, ops)).results
    apart = [result for each in ops for result in other.entry(encode_entry(T0, [each])).results]
    assert together == apart
    assert [d[1:4] for d in one.digests()] == [d[1:4] for d in other.digests()]
    assert trail(one) == trail(other)


@pytest.mark.parametrize(("level", "recorded"), [(6, []), (7, ["decided"])])
def test_a_decision_that_changes_no_row_is_recorded_from_level_7(level, recorded):
    replica, grant = Replica(level=level), change(("a publish b",))
    replica.run(encode_op(grant))
    record = encode_batch([b"decided"], timestamps_us=WHEN)
    replica.run(encode_audited(grant, record, WHEN), encode_audited(grant, record, WHEN, is_decision=True))
    assert trail(replica) == recorded

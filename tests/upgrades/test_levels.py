"""The log says by which rules its entries are applied."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.cluster.state import later_fields, limits
from holdfast.cluster.state.group_view import stored
from holdfast.cluster.state.limits import StateLimits
from holdfast.cluster.state.operations import OPERATIONS
from holdfast.common.feature_levels import Feature
from holdfast.errors import StorageError
from holdfast.storage import flows, groups, partitions, schemas
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.digests import recompute_digest
from tests.support.random_log import RandomLog
from tests.support.replica_kit import Replica, acks, create, keyed
from tests.support.settle_kit import PARK, flow, grow, item, restore, settle, sweep


@pytest.fixture
def since(monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Feature]]:
    """The levels of fields, to be added to."""
    table = dict(later_fields.SINCE)
    monkeypatch.setattr(later_fields, "SINCE", table)
    later_fields._later.cache_clear()
    yield table
    later_fields._later.cache_clear()


@pytest.mark.quick
def test_an_operation_is_unknown_below_its_level(since: dict[str, Feature]) -> None:
    since["holdfast.v1.Op.sweep"] = Feature(2, "it needs")
    replica = Replica(level=1)
    (unknown,) = replica.run(encode_op(log_pb2.Op())).results
    assert unknown.error.reason == "INVALID_ARGUMENT"
    assert replica.run(sweep()).results == [unknown]
    replica.follow(2)
    replica.do(sweep())


def test_a_field_is_nothing_below_its_level(since: dict[str, Feature]) -> None:
    since["holdfast.v1.AppendBatch.marks"] = Feature(2, "it needs")
    replica = Replica(level=1)
    replica.topic("t")
    batch = keyed(1, (0, "a"))
    assert acks(replica.do(batch)) == [(0, 0, 1, False)]  # though the topic takes no keys
    replica.follow(2)
    assert replica.refused(batch)[0] == "FAILED_PRECONDITION"


def test_every_operation_of_the_log_is_declared() -> None:
    assert set(OPERATIONS) == {field.name for field in log_pb2.Op.DESCRIPTOR.oneofs_by_name["op"].fields}


def test_limits_are_those_of_the_level(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(limits._OF_LEVEL, 1, StateLimits(max_topics=1))
    replica = Replica(level=1)
    replica.topic("a")
    assert replica.refused(create("b"))[0] == "LIMIT_EXCEEDED"
    replica.follow(2)
    replica.topic("b")


@pytest.mark.parametrize("seed", range(6))
def test_digests_are_recomputed_correctly_across_a_level_change(seed: int) -> None:
    replica = Replica(level=FIRST)
    log = RandomLog(Random(seed), lambda: replica.w)
    covered = 0
    for number in range(160):
        if number == 50:
            replica.follow(2)
        replica.entry(log.entry())
        if number % 10 == 9:
            for topic_id, partition, state in partitions.scan_states(replica.w):
                digest, from_offset = recompute_digest(replica.w, topic_id, partition)
                assert digest == state.digest
                covered += state.next_offset - from_offset
    assert covered > 100


def test_each_level_has_limits() -> None:
    assert [limits.limits_of(level) for level in range(FIRST, LATEST + 1)]


def test_a_level_that_is_not_known_stops_the_replica() -> None:
    replica = Replica()
    replica.follow(LATEST + 1, "9.1.0")
    with pytest.raises(StorageError, match=rf"feature level {LATEST + 1} .* Holdfast 9\.1\.0 or later"):
        replica.run(create("a"))


def test_failures_changes_and_discards_of_a_group_are_stored_from_level_5_on() -> None:
    replica = Replica(level=4)
    replica.topic("t")
    replica.do(grow(1, 0, 10))
    for level, offset in ((4, 0), (5, 2)):
        replica.follow(level)
        for where in ("true", ""):
            wanted = bus_pb2.GroupDefinition(topics=["t"], where=where)
            replica.do(encode_op(log_pb2.Op(put_group=log_pb2.PutGroupOp(group="g", definition=wanted))))
        part = flow(offsets=[offset], retries=[item(offset + 1, PARK)])
        part.tallies.add(tally=log_pb2.TALLY_FILTER_ERROR, bits=bytes([1 << offset]))
        replica.do(settle("g", part))
        replica.do(restore("g", flow(offsets=[offset + 1]), discard=True))
        about, row = stored(groups.read(replica.w, "g")), flows.read(replica.w, "g", 1, 0)
        found = about.filter_errors.count, about.filter_changed_at > 0, row.discarded_first
        assert found == ((1, True, 3) if level == 5 else (0, False, 0))


def test_skipped_dead_letters_are_counted_once_from_level_9_on() -> None:
    replica = Replica(level=8)
    replica.topic("t")
    replica.do(grow(1, 0, 10))
    wanted = bus_pb2.GroupDefinition(patterns=["*"])
    replica.do(encode_op(log_pb2.Op(put_group=log_pb2.PutGroupOp(group="g", definition=wanted))))
    for level, offset in ((8, 0), (9, 2)):
        replica.follow(level)
        part = flow(offsets=[offset])
        part.tallies.add(tally=log_pb2.TALLY_NESTED_LETTER, bits=bytes([1 << offset]))
        for _ in range(2):
            replica.do(settle("g", part))
        about = stored(groups.read(replica.w, "g"))
        found = about.skipped_letters.count, about.skipped_letters.last_topic, about.letter_skipped_at > 0
        assert found == ((1, "t", True) if level == 9 else (0, "", False))


def test_a_schema_needs_level_5_and_its_rows_go_with_its_topic() -> None:
    replica = Replica(level=4)
    replica.topic("t")
    op = encode_op(log_pb2.Op(set_schema=log_pb2.SetSchemaOp(topic_id=1, document="no rule parses this")))
    assert replica.refused(op)[0] == "INVALID_ARGUMENT"
    replica.follow(5)
    replica.do(op)
    assert schemas.latest(replica.w, 1) is not None
    replica.do(encode_op(log_pb2.Op(delete_topic=log_pb2.DeleteTopicOp(name="t"))))
    assert schemas.latest(replica.w, 1) is None


@pytest.mark.parametrize(("level", "missed"), [(4, [0, 0, 0]), (5, [9, 9, 19])])
def test_missed_records_are_counted_once_from_level_5_on(level, missed) -> None:
    replica = Replica(level=level)
    replica.topic("t")
    for _ in range(2):
        replica.do(grow(1, 0, 10))
    wanted = bus_pb2.GroupDefinition(topics=["t"])
    replica.do(encode_op(log_pb2.Op(put_group=log_pb2.PutGroupOp(group="g", definition=wanted))))
    replica.do(settle("g", flow(offsets=[3])))
    trim = log_pb2.Op(trim=log_pb2.TrimOp(topic_id=1, before_offset=10, groups_behind=["g", "deleted"]))
    counts = []
    for op in (trim, trim, log_pb2.Op(delete_topic=log_pb2.DeleteTopicOp(name="t"))):
        replica.do(encode_op(op))
        counts.append(stored(groups.read(replica.w, "g")).missed_records.count)
    assert counts == missed

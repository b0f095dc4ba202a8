"""An erase removes the error texts of its records, which often quote their values."""

import pytest
from msgspec.structs import replace

from holdfast import GroupDefinition, Nack
from holdfast.cluster.commands import encode_op
from holdfast.cluster.erasure import search
from holdfast.cluster.state.limits import StateLimits
from holdfast.storage import retries
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2
from tests.archive.kit import Cluster
from tests.support.erase_kit import erase, finish
from tests.support.routing_kit import Routed, record
from tests.support.settle_kit import define, flow, key_of, settle

KEYS = ["ada", "bob"]
VALUES = ["secret of ada", "secret of bob"]


def failures(received, kind="park"):
    texts = [it.record.value.decode() for it in received]
    return [Nack(it.token, text, kind) for it, text in zip(received, texts, strict=True)]


def stored(store):
    """Return the values that retry rows quote. A vacuum would keep these bytes."""
    with store.read() as reader:
        rows = b"".join(value for _, value in reader.scan(Table.RETRIES))
    return [value for value in VALUES if value.encode() in rows]


@pytest.fixture
def shop(commands):
    commands.bus.create_topic("t", partitions=1)
    commands.bus.create_group("g", GroupDefinition(topics="t", ordering="none"))
    commands.bus.publish_many("t", VALUES, KEYS)
    commands.received = commands.bus.receive("g", 2, wait=1)
    commands.store = commands.test._bus._broker.store
    return commands


def shown(shop):
    lines = ["where t[0]@0", "where t[0]@1", "group retries g", "group describe g"]
    text = "".join(shop(f"{line} --json").out for line in lines) + repr(shop.bus.diagnose_group("g"))
    return [value for value in VALUES if value in text]


@pytest.mark.parametrize("kind", ["park", "retry"])
def test_the_errors_of_an_idle_group_go_with_their_record(shop, kind):
    shop.bus.settle([], nacks=failures(shop.received, kind))
    shop.test.advance(60)
    assert shown(shop) == stored(shop.store) == VALUES
    shop.bus.erase("t", "ada")
    assert shown(shop) == ["secret of bob"]
    assert stored(shop.store) == ["secret of bob"]


def test_the_errors_that_a_seek_has_saved_are_gone_when_the_erase_returns(shop):
    shop.bus.settle([], nacks=failures(shop.received))
    shop.test.advance(60)
    shop("group seek g --to latest --yes")
    shop.bus.erase("t", "ada")
    assert stored(shop.store) == ["secret of bob"]


def test_the_error_of_a_call_that_outlasts_the_erase_is_not_shown(shop):
    shop.bus.erase("t", "ada")
    shop.bus.settle([], nacks=failures(shop.received))
    assert shown(shop) == ["secret of bob"]


def test_a_call_that_outlasts_the_erase_makes_no_dead_letter_of_its_error(shop):
    shop.bus.create_topic("dead")
    shop.bus.create_group("h", GroupDefinition(topics="t", ordering="none", dead_letter="dead"))
    received = shop.bus.receive("h", 2, wait=1)
    shop.bus.erase("t", "ada")
    shop.bus.settle([], nacks=failures(received, "reject"))
    shop.test.advance(60)
    letters = repr(shop.test.records("dead"))
    assert [value for value in VALUES if value in letters] == ["secret of bob"]


def test_the_errors_of_an_archived_record_go_too():
    async def fail(bus):
        await bus.create_group("g", GroupDefinition(topics="t", ordering="none"))
        await bus.publish_many("t", VALUES, KEYS)
        await bus.settle([], nacks=failures(await bus.receive("g", 2, wait=1)))

    cluster = Cluster()
    cluster.client(fail)
    cluster.set()
    cluster.limit(archive_after_ms=1)
    cluster.archived()
    cluster.sim.run_for(20)  # The receiver leaves the group.
    cluster.client(lambda bus: bus.erase("t", "ada"))
    listed = repr(cluster.client(lambda bus: bus.retries("g")))
    assert [value for value in VALUES if value in listed] == ["secret of bob"]
    assert [stored(node.store) for node in cluster.sim.running] == [["secret of bob"]] * 3
    cluster.close()


def failed_replica(keys, **options):
    """Return a replica in which the groups g and h have failed on all records of the topics a, t and z."""
    bus = Routed("a", "t", "z", **options)
    cause = log_pb2.RETRY_CAUSE_NACK
    items = [log_pb2.RetryItem(offset=at, cause=cause, error="e", traceback="t") for at in range(len(keys))]
    for topic in "atz":
        bus.publish(topic, *(record(b"v", key) for key in keys))
    for group in "gh":
        define(bus, group)
        for topic_id in (1, 2, 3):
            bus.do(settle(group, flow(topic_id, retries=items)))
    return bus


def rows(bus):
    return {
        (group, topic_id, offset): row
        for group in "gh"
        for topic_id in (1, 2, 3)
        for offset, row in retries.scan(bus.w, key_of(group, topic_id))
    }


@pytest.mark.parametrize(("slice_records", "erased"), [(1, 3), (1 << 30, StateLimits().step_rows // 2 + 1)])
def test_steps_of_any_leader_change_only_the_texts_of_erased_records(monkeypatch, slice_records, erased):
    monkeypatch.setattr(search, "SLICE_RECORDS", slice_records)
    bus = failed_replica([b"bob"] * 60 + [b"ada"] * erased)
    expected = rows(bus)
    for (group, topic_id, offset), row in expected.items():
        if topic_id == 2 and offset >= 60:
            expected[group, topic_id, offset] = replace(row, errors=((row.errors[0][0], ""),), traceback="")
    bus.do(erase("t"))
    finish(bus)
    assert rows(bus) == expected


def test_the_errors_of_a_record_that_has_expired_go_too():
    bus = failed_replica([b"ada", b"bob"])
    bus.do(encode_op(log_pb2.Op(trim=log_pb2.TrimOp(topic_id=2, before_offset=2))))
    bus.do(erase("t"))
    finish(bus)
    assert {topic_id for (_, topic_id, _), row in rows(bus).items() if row.has_texts} == {1, 3}


def test_level_11_keeps_its_rows_and_a_repeat_at_level_12_clears_them():
    bus = failed_replica([b"ada"], level=11)
    before = rows(bus)
    bus.do(erase("t"))
    assert (finish(bus), rows(bus)) == (1, before)
    bus.follow(12)
    bus.do(erase("t", erase_id=b"again"))
    finish(bus)
    assert not rows(bus)["g", 2, 0].has_texts

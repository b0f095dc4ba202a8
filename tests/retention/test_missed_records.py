"""Records that are removed before a group has settled them are counted once, and reported everywhere."""

from __future__ import annotations

import pytest

from holdfast import GroupDefinition
from holdfast.cli.output import groups as group_output
from holdfast.cluster.commands import encode_op
from holdfast.rpc.runtime.steps import StepDriver
from holdfast.v1 import bus_pb2, log_pb2

BILLING = GroupDefinition(topics="orders", ordering="none")


@pytest.fixture
async def bus(client, test):
    async with client:
        await client.create_topic("orders", partitions=1, retention_ms=60_000)
        await client.put_group("billing", BILLING)
        await client.publish_many("orders", [b"x"] * 5)
        yield client


def warnings(caplog):
    lines = [each.message for each in caplog.records if each.name.startswith("holdfast.client")]
    return [line.split(",")[0] for line in lines if "missed" in line]


@pytest.mark.parametrize("deleted", [False, True])
async def test_only_unsettled_records_of_a_topics_readers_count(bus, test, deleted):
    await bus.create_topic("other")
    await bus.put_group("elsewhere", GroupDefinition(topics="other"))
    await bus.put_group("latest", GroupDefinition(topics="orders", start="latest"))
    await bus.put_group("unstarted", BILLING)
    got = await bus.receive("billing", 5)
    await bus.settle([got[0].token, got[3].token])
    if not deleted:
        await test.advance(61)
        await bus.put_group("later", BILLING)
        assert (await bus.group("billing")).missed == 3
    await bus.delete_topic("orders")
    test.restart_broker()
    counts = {each.name: each.missed for each in await bus.groups() if each.missed}
    assert counts == {"billing": 3, "unstarted": 5}


async def test_an_idle_groups_loss_reaches_where_the_description_and_receive(bus, test, caplog, capsys):
    await bus.seek_group("billing", "orders", "earliest")
    await test.advance(61)
    assert (await bus.find_record("orders", 0, 2)).groups[0].outcome == "missed"
    assert not await bus.receive("billing", 5)
    assert not await bus.receive("billing", 5)
    assert warnings(caplog) == ["group billing: missed 5 records"]
    group = await bus.group("billing")
    group_output.group_result(group).print()
    assert "missed 5 records, last in orders at 20" in capsys.readouterr().out
    assert group_output.as_dict(group)["missed"] == 5


async def test_each_later_worker_is_warned(bus, test, caplog):
    await test.advance(61)
    for _ in range(2):
        async with bus.join("billing"):
            await test.advance(1)
    assert warnings(caplog) == ["group billing: missed 5 records"] * 2


@pytest.mark.parametrize("deleted", [False, True])
async def test_a_running_worker_is_warned(bus, test, caplog, deleted):
    await bus.create_topic("other")
    await bus.put_group("both", GroupDefinition(topics=["orders", "other"], ordering="none"))
    async with bus.join("both", max_in_flight=1) as member:
        first = await anext(aiter(member))
        await (bus.delete_topic("orders") if deleted else test.advance(61))
        first.ack()
        await test.advance(1)
    assert warnings(caplog) == ["group both: missed 5 records"]


async def test_an_old_loss_stays_counted_and_warns_no_new_worker(bus, test, caplog):
    await test.advance(61)
    await test.advance(25 * 3600)
    async with bus.join("billing"):
        await test.advance(1)
    assert warnings(caplog) == []
    assert (await bus.group("billing")).missed == 5


@pytest.mark.parametrize("deleted", [False, True])
async def test_erased_records_and_those_that_a_seek_skipped_are_not_missed(bus, test, deleted):
    await bus.put_group("moved", BILLING)
    await bus.publish("orders", b"x", key="ada")
    await bus.erase("orders", keys=["ada"])
    await bus.seek_group("moved", "orders", "latest")
    await (bus.delete_topic("orders") if deleted else test.advance(61))
    assert {each.name: each.missed for each in await bus.groups()} == {"billing": 5, "moved": 0}


async def test_groups_that_are_created_or_moved_back_after_the_plan_of_a_trim_count(bus, test, monkeypatch):
    await bus.seek_group("billing", "orders", "latest")
    commit = StepDriver.commit
    seek = log_pb2.SeekGroupOp(group="billing", flows=[log_pb2.FlowStart(topic_id=1, offset=2)])
    put = log_pb2.PutGroupOp(group="new", definition=bus_pb2.GroupDefinition(topics=["orders"]))
    racing = [log_pb2.Op(seek_group=seek), log_pb2.Op(put_group=put)]

    async def overtaken(driver, framed):
        while racing:
            await commit(driver, encode_op(racing.pop()))
        return await commit(driver, framed)

    monkeypatch.setattr(StepDriver, "commit", overtaken)
    await test.advance(61)
    assert {each.name: each.missed for each in await bus.groups()} == {"billing": 3, "new": 5}

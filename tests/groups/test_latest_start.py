"""From feature level 11 on, a group that starts at "latest" starts where it was created."""

import pytest

from holdfast import GroupDefinition
from holdfast.cluster.commands import encode_op
from holdfast.cluster.state.group_positions import fixed_start
from holdfast.common.feature_levels import FIXED_STARTS
from holdfast.storage import topics
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.replica_kit import Replica, append
from tests.support.sim_stage import play

LATEST = GroupDefinition(patterns="t*", ordering="none", start="latest")


async def created_between(client):
    """Create the group between two records, and return their acks."""
    await client.create_topic("t", partitions=1)
    old = await client.publish("t", "old")
    await client.create_group("g", LATEST)
    return old, await client.publish("t", "new")


async def received(client):
    return sorted(each.record.value.decode() for each in await client.receive("g", 50))


@pytest.mark.quick
async def test_a_group_gets_what_is_published_before_its_first_member(client, test):
    await created_between(client)
    await client.create_topic("t2", partitions=1)
    await client.publish("t2", "of a later topic")
    assert sum(each.records for each in await client.lag("g")) == 2
    assert await received(client) == ["new", "of a later topic"]


async def test_a_record_is_before_the_start_whether_or_not_the_group_has_run(client, test):
    async def state(offset):
        (found,) = (await client.find_record("t", 0, offset)).groups
        return found.caveat or found.stage

    await created_between(client)
    assert [await state(0), await state(1)] == ["before start", "not delivered"]
    await received(client)
    assert await state(0) == "before start"


def test_a_handler_gets_them_too_and_a_new_definition_keeps_the_start():
    async def story(bus, worker):
        await bus.publish("a", "old")
        await bus.create_group("g", GroupDefinition(topics="a", start="latest"))
        await bus.pause_group("g")
        await bus.publish("a", "new")
        await bus.put_group("g", GroupDefinition(topics="a", start="latest", max_unacked=77))
        await bus.resume_group("g")
        async with worker("a", start="latest") as seen:
            assert seen == ["new"]

    play(story)


async def test_a_group_that_is_created_again_starts_anew(client, test):
    await created_between(client)
    await client.delete_group("g")
    await client.create_group("g", LATEST)
    await client.publish("t", "newest")
    assert await received(client) == ["newest"]


@pytest.mark.parametrize(("skipped", "left"), [(0, ["new", "newer"]), (1, ["newer"]), (2, ["new"])])
async def test_skipping_records_keeps_the_start(client, test, skipped, left):
    await created_between(client)
    await client.publish("t", "newer")
    await client.skip_records("g", "t", 0, [skipped])
    assert await received(client) == left


async def test_skipping_records_keeps_a_start_inside_an_archived_chunk(client, test):
    await created_between(client)
    await client.publish("t", "newer")
    await client.set_archive("/archive")
    await client.change_topic("t", archive_after_ms="10m")
    await test.advance("40m")
    assert (await client.archive_status()).topics[0].records == 3
    await client.skip_records("g", "t", 0, [1])
    assert await received(client) == ["newer"]


async def test_retention_counts_what_the_group_has_missed_before_it_ran(client, test):
    await created_between(client)
    await client.change_topic("t", retention="1h")
    await test.advance(2 * 3600)
    assert (await client.group("g")).missed == 1


def define(name):
    definition = bus_pb2.GroupDefinition(topics=["t"], start=bus_pb2.Position(latest=True))
    return encode_op(log_pb2.Op(put_group=log_pb2.PutGroupOp(group=name, definition=definition)))


def test_the_rise_of_the_level_changes_no_group_and_one_entry_loses_no_record():
    replica = Replica(level=FIXED_STARTS.level - 1)
    topic = topics.read(replica.w, replica.topic("t"))
    replica.do(append(topic.id, [(0, 5)]))
    replica.do(define("old"))
    replica.follow(FIXED_STARTS.level)
    replica.run(define("old"), define("new"), append(topic.id, [(0, 2)]))
    assert [fixed_start(replica.w, name, topic, 0) for name in ("old", "new")] == [0, 5]

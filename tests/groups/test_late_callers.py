"""A caller's late acks count in an ordered partition, unless somebody else has had the records."""

import pytest

from holdfast import GroupDefinition, Nack, Record, subscriber
from tests.support.known_faults import KNOWN_FAULT
from tests.support.sim_callers import ReceiveStage

TIMEOUT = 5


@pytest.fixture
async def tokens(client, test):
    """Return the tokens of three records whose lease has expired."""
    await client.create_topic("t", partitions=1)
    await client.create_group("g", GroupDefinition(topics="t", ack_timeout=TIMEOUT))
    await client.publish_many("t", [b"x"] * 3)
    received = await client.receive("g", 3)
    await test.advance(2 * TIMEOUT)
    assert (await client.group("g")).redeliveries == {"silence": 3}
    return [each.token for each in received]


async def offsets(client, **more):
    return [each.record.offset for each in await client.receive("g", 10, **more)]


async def test_the_next_call_carries_late_acks(client, tokens):
    assert await offsets(client, acks=tokens) == []


async def test_late_acks_count_one_by_one_and_then_the_receiver_leaves(client, test, tokens):
    for token in tokens:
        assert await client.settle([token]) == {}
        await test.advance(TIMEOUT)
    assert not (await client.group("g")).members
    assert await offsets(client) == []


async def test_no_late_ack_passes_a_failed_record(client, tokens):
    assert set(await client.settle(tokens[::2], nacks=[Nack(tokens[1])])) == set(tokens[1:])
    assert await offsets(client) == [1, 2]


async def test_later_records_follow_the_one_that_a_second_caller_has_repeated(client, tokens):
    (again,) = await client.receive("g", 1)
    assert await client.settle([again.token]) == {}
    assert set(await client.settle(tokens)) == set(tokens[1:])
    assert await offsets(client) == [1, 2]


@pytest.mark.parametrize("sizes", [[2], [1, 1], [1, 2]])
async def test_a_second_caller_that_dies_leaves_no_old_record_as_the_last(client, test, tokens, sizes):
    """The simulator's seed 280370171 found this: late acks settled records that a dead caller held."""
    handled = []
    for size in sizes:
        handled = [each.token for each in await client.receive("g", size, acks=handled)]
    assert set(await client.settle(tokens)) == set(tokens[1:])
    await test.advance(3 * TIMEOUT)
    (suspect,) = await client.receive("g", 1)
    assert [suspect.record.offset, *await offsets(client, acks=[suspect.token])] == [1, 2]


async def test_two_callers_that_are_always_late_still_finish(client, test, tokens):
    for _ in range(6):
        again = await client.receive("g", 3)
        await client.settle(tokens)
        tokens = [each.token for each in again]
        await test.advance(2 * TIMEOUT)
    assert await offsets(client) == []


async def test_the_first_late_ack_counts_behind_a_skipped_record(client, test):
    await client.create_topic("t", partitions=1)
    await client.create_group("g", GroupDefinition(topics="t", ack_timeout=TIMEOUT, where="key == 'b'"))
    await client.publish_many("t", [b"x"] * 2, ["a", "b"])
    (late,) = await client.receive("g", 1)
    await test.advance(2 * TIMEOUT)
    assert await offsets(client) == [1]
    assert await client.settle([late.token]) == {}


async def test_a_seek_voids_late_acks(client, tokens):
    await client.seek_group("g", to="earliest")
    assert set(await client.settle(tokens)) == set(tokens)
    assert await offsets(client) == [0, 1, 2]


async def test_a_worker_does_not_wait_for_a_late_caller(client, test, tokens):
    async def handle(record: Record) -> None:
        pass

    test.include(subscriber("t", group="g")(handle))
    await test.advance(2)
    assert [record.offset for record in test.calls("g")] == [0, 1, 2]


async def test_the_wait_for_late_acks_ends_after_ten_timeouts(client, test, tokens):
    await test.advance(7 * TIMEOUT)
    assert (await client.group("g")).members
    await test.advance(2 * TIMEOUT)
    assert not (await client.group("g")).members
    assert set(await client.settle(tokens)) == set(tokens)


async def test_a_late_caller_does_not_keep_its_group_from_being_deleted(client, tokens):
    await client.delete_group("g")
    assert set(await client.settle(tokens)) == set(tokens)


@pytest.fixture
def scene():
    made = ReceiveStage()
    made.begin("a0 a1 a2", "partition", ack_timeout=TIMEOUT)
    yield made
    made.front.close()


@pytest.mark.parametrize("fails", [False, True])
def test_a_new_leader_refuses_late_acks_behind_the_record_of_a_second_caller(scene, fails):
    late = scene.receive()
    scene.sim.run_for(TIMEOUT + 3)
    again = scene.receive(1 + fails)
    assert scene.settle(again["a0"], nacks=[Nack(again["a1"])] if fails else []) == {}
    scene.crash()
    assert set(scene.settle(*late.values())) == {late["a1"], late["a2"]}
    assert list(scene.receive(1, wait=1)) == ["a1"]


@KNOWN_FAULT
def test_a_second_caller_keeps_a_record_that_a_late_ack_has_settled_under_a_new_leader(scene):
    late = scene.receive(1)
    scene.sim.run_for(TIMEOUT + 3)
    scene.receive(1)
    scene.settle(late["a0"])
    scene.crash()
    assert scene.receive(1, wait=1) == {}


def test_a_follower_can_delete_the_group_of_a_late_caller(scene):
    scene.receive()
    scene.sim.run_for(TIMEOUT + 3)
    leader = scene.front.processes[scene.sim.leader().node_id].address
    scene.front.clients.cut("admin", leader, "refused")
    scene.do(lambda bus: bus.delete_group("g"))
    assert scene.do(lambda bus: bus.groups()) == []

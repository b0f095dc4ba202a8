"""What brokers check before a withdrawal, which topics it covers, and what it leaves in the trail."""

import json

import pytest

from holdfast import GroupDefinition
from holdfast.common.withdrawals import to_blocks
from holdfast.errors import FailedPreconditionError, InvalidArgumentError, UnknownTopicError
from holdfast.v1 import erasures_pb2 as pb
from holdfast.v1.methods import Erasures


@pytest.fixture
async def bus(client, test):
    for name in ("a", "b", "c"):
        await client.create_topic(name, partitions=1)
    await client.set_route("ab", "a", to="b")
    await client.publish_many("a", [{"n": n} for n in range(3)])
    await client.wait_for_route("ab")
    return client


async def scope(bus, topic="a"):
    return await bus._connected.call(
        Erasures.GetWithdrawalScope, pb.GetWithdrawalScopeRequest(topic=topic), 5
    )


async def request(bus, **offsets):
    found = await scope(bus)
    listed = pb.Withdrawal(cut=found.cut, window_from="10:00", window_to="11:00")
    for topic in found.topics:
        listed.topics.add(name=topic.name, id=topic.id, blocks=to_blocks(0, offsets.get(topic.name, ())))
    return pb.WithdrawRequest(withdrawal=listed, erase_id=b"id", wait_ms=20)


async def send(bus, wanted):
    while not (answer := await bus._connected.call(Erasures.Withdraw, wanted, 5)).finished:
        pass
    return answer


async def numbers(bus, topic):
    return [json.loads(each.value)["n"] async for each in bus.replay(topic, skip_redriven=False)]


async def test_a_repeated_request_gets_the_same_answer_and_one_change_with_window_and_counts(bus):
    wanted = await request(bus, a=[0, 2], b=[0])
    answer = await send(bus, wanted)
    assert (answer.records, dict(answer.records_by_topic)) == (3, {"a": 2, "b": 1})
    await bus.change_topic("a", protected=True)
    assert await send(bus, wanted) == answer
    (change,) = [each for each in await bus.changes("b") if each.action == "withdraw"]
    assert change.in_words() == ["from: 10:00", "to: 11:00", "topics: a, b", "records: 2, 1"]
    assert (change.name, change.undo) == ("a", ())
    assert "holdfast import" in change.note


async def test_a_cut_of_another_history_and_a_record_from_after_the_cut_are_refused(bus):
    foreign, early = await request(bus, a=[0]), await request(bus, a=[3])
    foreign.withdrawal.cut.history = b"x" * 16
    with pytest.raises(InvalidArgumentError, match="another cluster"):
        await send(bus, foreign)
    await bus.publish("a", {"n": 3})
    with pytest.raises(InvalidArgumentError, match="before the cut"):
        await send(bus, early)
    assert await numbers(bus, "a") == [0, 1, 2, 3]


@pytest.mark.parametrize("limit", [{"protected": True}, {"compact_after_ms": 60_000}])
async def test_a_target_that_has_become_protected_or_compacted_stops_the_whole_request(bus, limit):
    wanted = await request(bus, a=[0], b=[0])
    await bus.change_topic("b", **limit)
    with pytest.raises(FailedPreconditionError, match="topic 'b' is"):
        await send(bus, wanted)
    assert await numbers(bus, "a") == [0, 1, 2]


async def test_the_scope_has_former_targets_and_dead_letters_and_ends_at_a_skipped_topic(bus):
    await bus.delete_route("ab")
    await bus.create_topic("guarded", protected=True)
    await bus.create_topic("dead")
    await bus.put_group("g", GroupDefinition(topics=["b"], dead_letter="dead"))
    await bus.set_route("guard", "b", to="guarded")
    await bus.set_route("on", "guarded", to="c")
    found = await scope(bus)
    assert [(each.name, each.sources, each.has_dead_letters) for each in found.topics] == [
        ("a", [], False),
        ("b", ["a"], False),
        ("dead", ["b"], True),
    ]
    assert {each.name: each.reason for each in found.skipped} == {
        "c": "its copies come through a skipped topic",
        "guarded": "it is protected",
    }
    with pytest.raises(UnknownTopicError):
        await scope(bus, "absent")


async def test_a_repair_restores_what_was_withdrawn_from_the_target_also_with_another_key(bus):
    await send(bus, await request(bus, a=[0], b=[0, 1]))
    await bus.set_route("ab", "a", to="b", new_key="json.n")
    assert (await bus.repair_route("ab", "earliest")).copied == 1
    assert await numbers(bus, "b") == [2, 1]


async def test_a_repair_is_refused_while_a_withdrawal_runs(bus, monkeypatch):
    monkeypatch.setattr("holdfast.rpc.features.erasure.job.Erasing._running", lambda self: [])
    assert not (await bus._connected.call(Erasures.Withdraw, await request(bus, a=[0]), 5)).finished
    with pytest.raises(FailedPreconditionError, match="a withdrawal is removing records from 'a'"):
        await bus.repair_route("ab", "earliest")

"""Costly conditions share one budget, whoever evaluates them, and still select their records."""

import asyncio

import pytest

import holdfast
from holdfast.conditions import Condition, Subject, values
from holdfast.conditions.budget import TURN_WORK
from holdfast.conditions.pacer import Pacer
from holdfast.rpc.services.consume import receive_call
from holdfast.testing import TestBus
from tests.support.brokers import single

COSTLY = holdfast.GroupDefinition(topics=["baskets"], where="1 in json.skus")


@pytest.fixture
async def comparisons(monkeypatch):
    """Count the comparisons of list items in each iteration of the event loop."""
    counts, stock = [0], values.equal

    def equal(*arguments):
        counts[-1] += 1
        return stock(*arguments)

    async def watch():
        while True:
            counts.append(0)
            await asyncio.sleep(0)

    monkeypatch.setattr(values, "equal", equal)
    watcher = asyncio.create_task(watch())
    yield counts
    watcher.cancel()


@pytest.mark.parametrize(("tasks", "items"), [(1, 60_000), (4, 15_000), (60, 1_000)])
async def test_all_tasks_together_stay_within_the_budget(tasks, items, comparisons):
    pacer, condition = Pacer(), Condition("1 in json")
    lists = [b"[" + b"0," * items + b"%d]" % (number % 2) for number in range(tasks)]
    tests = [pacer.test(condition, Subject("t", b"", value, (), 0)) for value in lists]
    assert await asyncio.gather(*tests) == [number % 2 == 1 for number in range(tasks)]
    assert 0 < max(comparisons) <= 2 * TURN_WORK


async def test_replays_routes_and_their_tools_yield_within_one_record(comparisons):
    bus, where, value = holdfast.connect("nowhere:7450"), "1 in json.l", {"l": [0] * 30_000 + [1]}
    async with TestBus(bus), bus:
        for topic in ("in", "out"):
            await bus.create_topic(topic, partitions=1)
        await bus.set_route("r", "in", to="out", where=where)
        await bus.publish("in", value)
        await bus.wait_for_route("r")
        assert len([record async for record in bus.replay("out", where=where)]) == 1
        assert (await bus.test_route("in", where=where)).matches == 1
        assert [each.matches for each in await bus.explain_routes("in", value)] == [True]
        assert [each.stage for each in (await bus.find_record("in", 0, 0)).routes] == ["copied"]
    assert 0 < max(comparisons) <= 2 * TURN_WORK


async def test_all_groups_together_stay_within_the_budget(tmp_path, comparisons):
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.create_topic("baskets", partitions=1)
        baskets = [[0] * 500] * 60 + [[0] * 30_000 + [1]]
        await bus.publish_many("baskets", [{"skus": skus} for skus in baskets])

        async def by_stream(group):
            async with bus.join(group, COSTLY) as member:
                return await member.take(1)

        streams = [by_stream(f"stream-{number}") for number in range(4)]
        calls = [bus.receive(f"call-{number}", wait=30, definition=COSTLY) for number in range(4)]
        found = await asyncio.gather(*streams, *calls)
    assert [record.offset for (record,) in found[:4]] == [60] * 4
    assert [len(records) for records in found[4:]] == [1] * 4
    # An iteration of the loop can hold the end of one turn and the next turn.
    assert 0 < max(comparisons) < 2.5 * TURN_WORK


async def test_receive_ends_with_its_wait_and_the_next_call_continues_the_scan(monkeypatch):
    bus = holdfast.connect("nowhere:7450")
    async with TestBus(bus), bus:
        await bus.create_topic("baskets", partitions=1)
        await bus.publish_many("baskets", [{"skus": [0] * (TURN_WORK // 4)}] * 20 + [{"skus": [1]}])
        assert len(await bus.receive("short-scan", definition=COSTLY)) == 1
        monkeypatch.setattr(receive_call, "_MIN_SCAN_S", 0.0)
        counts = [len(await bus.receive("long-scan", definition=COSTLY)) for _ in range(30)]
    assert (counts[0], sum(counts)) == (0, 1)


async def test_the_pacer_counts_the_turns_that_used_the_whole_budget():
    pacer = Pacer()
    for work in (1, TURN_WORK, TURN_WORK, 1):
        pacer.spend(work)
        await pacer.wait()
    assert pacer.spent_turns == 2

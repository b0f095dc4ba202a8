"""Members with backlogs take turns, so that the leader stays quick for everybody else."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from holdfast import Record
from holdfast.cluster.levels import LATEST
from holdfast.rpc.runtime import group_host
from holdfast.rpc.runtime.fetch_budget import FetchBudget
from holdfast.rpc.services.consume.member_session import MemberSession
from tests.support.sim_stage import OPTIONS, Stage, play


async def test_each_iteration_serves_the_next_few_and_skips_those_that_have_left():
    budget, iterations = FetchBudget(3), [[]]

    async def ask(number):
        if not budget.take():
            await budget.wait()
        iterations[-1].append(number)

    tasks = [asyncio.create_task(ask(number)) for number in range(11)]
    for _ in range(8):
        await asyncio.sleep(0)
        tasks[7].cancel()
        iterations.append([])
    assert list(filter(None, iterations)) == [[0, 1, 2], [3, 4, 5], [6, 8, 9], [10]]
    assert budget.take()


def fetches_beside_live_groups(monkeypatch, live, behind=12):
    """Return how many waiting members fetch when one record takes the fast path to some live groups."""
    stage, calls = Stage(1, LATEST), []
    process = stage.program()

    async def handle(record: Record):
        calls.append(record.topic)

    async def story():
        async with process.client(OPTIONS) as bus:
            for topic, groups in (("live", live), ("behind", behind)):
                await bus.create_topic(topic, partitions=1)
                for number in range(groups):
                    bus.subscriber(topic, group=f"{topic}{number}", ordering="partition")(handle)
            worker = asyncio.create_task(bus.run(signals=False))
            await asyncio.sleep(1)
            # From here on, the iteration never ends and has no turn left.
            monkeypatch.setattr(FetchBudget, "take", lambda _: False)
            with monkeypatch.context() as patch:
                patch.setattr(MemberSession, "can_take_fast_path", lambda _: False)
                await bus.publish("behind", b"")
                await asyncio.sleep(0.1)
            assert not calls
            await bus.publish("live", b"")
            await asyncio.sleep(0.1)
            assert calls.count("live") == live
            worker.cancel()
            await asyncio.wait([worker])
            return calls.count("behind")

    try:
        return stage.run(story(), process)
    finally:
        stage.front.close()


@pytest.mark.parametrize("live", [1, 5])
def test_each_delivery_on_the_fast_path_lets_one_waiting_member_fetch(monkeypatch, live):
    assert fetches_beside_live_groups(monkeypatch, live) == live


def publish_beside_backlogs(groups=40, records=24):
    """Return the virtual seconds of a publish at a slow leader, and whether that leader looks saturated."""
    stage, calls = Stage(1, LATEST), []
    process = stage.program()

    async def handle(record: Record):
        calls.append(record.offset)

    async def story():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("busy", partitions=1)
            await bus.create_topic("quiet", partitions=1)
            await bus.publish("quiet", b"")
            for number in range(groups):
                bus.subscriber("busy", group=f"g{number}", ordering="none", prefetch=1)(handle)
            worker = asyncio.create_task(bus.run(signals=False))
            await asyncio.sleep(1)
            leader = stage.front.processes[stage.sim.leader().node_id]
            leader.loop.callback_s = 0.001
            await bus.publish_many("busy", [b""] * records)
            await asyncio.sleep(0.3)
            lag = leader.services.node.loop_lag
            for _ in range(240):
                lag.add(0.0)  # These are a minute's timers, and all are on time.
            began = stage.sim.world.now
            for _ in range(5):
                await bus.publish("quiet", b"")
            seconds = (stage.sim.world.now - began) / 5
            while len(calls) < groups * records:
                await asyncio.sleep(0.1)
            bus.stop()
            await worker
            return seconds, lag.is_saturated

    try:
        return stage.run(story(), process)
    finally:
        stage.front.close()


def test_a_publish_overtakes_members_with_backlogs_whose_wait_counts_as_saturation(monkeypatch):
    results = []
    for turns in (2, 1_000):
        monkeypatch.setattr(group_host, "_FETCHES_PER_ITERATION", turns)
        results.append(publish_beside_backlogs())
    seconds, saturated = zip(*results, strict=True)
    assert saturated == (True, False)
    assert seconds[0] < seconds[1] / 2


def delay_each_turn(monkeypatch, seconds):
    monkeypatch.setattr(FetchBudget, "take", lambda _: False)
    monkeypatch.setattr(FetchBudget, "wait", lambda _: asyncio.sleep(seconds))


def test_a_group_keeps_its_rate_behind_a_long_line(monkeypatch):
    async def story(bus, worker):
        async with AsyncExitStack() as stack:
            seen = [
                await stack.enter_async_context(worker("a", ordering="none", rate_limit=5)) for _ in range(4)
            ]
            delay_each_turn(monkeypatch, 0.08)
            await bus.publish_many("a", [b""] * 20)
            await asyncio.sleep(5)
            assert sum(map(len, seen)) == 20

    play(story)


def test_a_settled_at_most_once_record_does_not_wait_a_second_time(monkeypatch):
    async def story(bus, worker):
        async with worker("a", semantics="at_most_once") as seen:
            delay_each_turn(monkeypatch, 0.5)
            await bus.publish("a", b"once")
            await asyncio.sleep(0.75)
            assert seen == ["once"]

    play(story)

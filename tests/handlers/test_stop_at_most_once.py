"""An orderly stop loses no record of an at-most-once group, on three brokers in virtual time."""

import asyncio
from contextlib import aclosing

import pytest

from holdfast import Record
from holdfast.cluster.levels import LATEST
from holdfast.rpc.overload.egress import EgressStream
from holdfast.rpc.services.consume.member_session import MemberSession
from tests.support.sim_callers import OPTIONS
from tests.support.sim_stage import Stage


def run(stage, story):
    process = stage.program()

    async def main():
        async with process.client(OPTIONS) as bus:
            return await story(bus)

    return stage.until(process.loop.create_task(main()))


@pytest.fixture
def slow_streams(monkeypatch):
    """Let brokers pause after each message, and give each delivery one record, so that many are owed."""
    messages = MemberSession.messages

    async def slowly(self):
        async with aclosing(messages(self)) as source:
            async for message in source:
                yield message
                await asyncio.sleep(0.2)

    monkeypatch.setattr(MemberSession, "messages", slowly)
    monkeypatch.setattr(EgressStream, "allowance", lambda *_: 1)


def test_a_stop_handles_the_records_of_a_slow_broker(slow_streams):
    stage, handled = Stage(level=LATEST), []

    async def work(bus):
        @bus.subscriber("mails", group="g", semantics="at_most_once", ordering="none", prefetch=16)
        async def send(record: Record) -> None:
            handled.append(record.offset)

        await bus.create_topic("mails", partitions=1)
        running = asyncio.create_task(bus.run(signals=False))
        await asyncio.sleep(2)
        await bus.publish_many("mails", [b"x" * 1000] * 100)
        await asyncio.sleep(0.01)
        bus.stop()
        await running
        return (await bus.group("g")).partitions[0].floor

    assert run(stage, work) == len(handled) > 0


@pytest.mark.parametrize("ordering", ["none", "partition"])
def test_a_stop_handles_the_records_that_are_on_their_way(ordering):
    stage, handled = Stage(level=LATEST), []

    async def publish(bus):
        await bus.create_topic("mails", partitions=2)
        await bus.publish_many("mails", range(3000))

    async def work(bus, seconds):
        @bus.subscriber("mails", group="g", semantics="at_most_once", ordering=ordering, prefetch=16)
        async def send(record: Record) -> None:
            handled.append(record.offset)

        running = asyncio.create_task(bus.run(signals=False))
        await asyncio.sleep(seconds)
        bus.stop()
        await running
        return sum(each.floor for each in (await bus.group("g")).partitions)

    run(stage, publish)
    for milliseconds in (100, *range(1, 40, 3)):
        settled = run(stage, lambda bus: work(bus, milliseconds / 1000))  # noqa: B023 (it is called at once)
        assert len(handled) == settled
    assert 0 < len(handled) < 3000


def test_a_stop_does_not_wait_for_records_of_a_broken_connection():
    stage = Stage(level=LATEST)

    async def work(bus):
        @bus.subscriber("mails", group="g", semantics="at_most_once", ordering="none")
        async def send(record: Record) -> None: ...

        await bus.create_topic("mails", partitions=1)
        running = asyncio.create_task(bus.run(signals=False))
        await asyncio.sleep(1)
        began = asyncio.get_running_loop().time()
        stage.sim.crash(stage.sim.leader().node_id)
        bus.stop(grace=300)
        await running
        return asyncio.get_running_loop().time() - began

    assert run(stage, work) < 15

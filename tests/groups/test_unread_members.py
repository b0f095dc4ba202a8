"""A member leaves when the program can no longer read from it; three brokers in virtual time."""

import asyncio
from contextlib import suppress
from unittest.mock import Mock

import pytest

from holdfast import GroupDefinition, Record
from holdfast.client.blocking.membership import SyncMembership
from holdfast.client.consuming.readers import SETTLE_SECONDS, Readers
from tests.support.sim_stage import play

KINDS = pytest.mark.parametrize(
    "records",
    [lambda bus: bus.subscribe("a", group="g"), lambda bus: bus.join("g", GroupDefinition(topics="a"))],
    ids=["subscribe", "join"],
)


@KINDS
def test_a_loop_that_is_left_by_an_exception_and_begun_again_gets_all_records(records, caplog, client_count):
    async def story(bus, _):
        await bus.publish_many("a", list("abcdef"), list("abcdef"))
        with suppress(ValueError):
            async for record in records(bus):
                raise ValueError(record)  # The variable keeps the record, as it does in real programs.
        seen = set()
        async with asyncio.timeout(5), records(bus) as again:
            async for other in again:
                other.ack()
                seen.add(other.value)
                if len(seen) == 6:
                    break
        assert record.value in seen

    play(story)
    assert client_count("holdfast.member.abandoned") == 1
    assert caplog.text.count("no longer reads from it") == 1


@KINDS
def test_the_kept_traceback_of_an_interrupted_loop_does_not_keep_its_member(records):
    async def story(bus, _):
        with pytest.raises(TimeoutError) as kept:
            async with asyncio.timeout(2):
                await anext(aiter(records(bus)))
        await asyncio.sleep(3)
        assert (await bus.group("g")).members == (), kept

    play(story)


def test_the_kept_traceback_of_a_blocking_loop_does_not_keep_its_member():
    def interrupt(work):
        work.close()
        raise KeyboardInterrupt

    member = Mock(readers=Readers())
    with pytest.raises(KeyboardInterrupt) as kept:
        list(SyncMembership(member, Mock(), interrupt)._handle())
    assert member.readers.are_gone(0, working=False), kept


@KINDS
@pytest.mark.parametrize("acks", [True, False])
def test_a_begun_record_can_be_settled_for_a_bounded_time(records, acks):
    async def story(bus, _):
        await bus.publish_many("a", ["first", "second"], ["k", "k"])
        record = await anext(aiter(records(bus)))
        await asyncio.sleep(10)
        assert len((await bus.group("g")).members) == 1
        if acks:
            record.ack()
        await asyncio.sleep(3 if acks else SETTLE_SECONDS)
        assert (await bus.group("g")).members == ()
        assert sum(lag.records for lag in await bus.lag("g")) == (1 if acks else 2)

    play(story)


@KINDS
def test_a_member_that_the_program_keeps_stays_after_its_loop(records):
    async def story(bus, _):
        await bus.publish_many("a", ["first", "second"], ["k", "k"])
        member = records(bus)
        (await anext(aiter(member))).ack()
        await asyncio.sleep(5)
        assert (await anext(aiter(member))).value == b"second"

    play(story)


def test_a_handler_that_is_defined_again_replaces_the_running_one():
    cell = "@bus.subscriber('a', group='g')\nasync def bill(record: Record): seen.append({})"

    async def story(bus, _):
        seen = []
        notebook = {"bus": bus, "seen": seen, "Record": Record, "__name__": "__main__"}
        exec(cell.format(1), notebook)
        exec(cell.format(2), notebook)
        running = asyncio.ensure_future(bus.run(signals=False))
        for version in (3, 4):
            await bus.publish("a", "")
            await asyncio.sleep(3)
            assert len((await bus.group("g")).members) == 1
            exec(cell.format(version), notebook)
            await asyncio.sleep(3)
        bus.stop()
        await running
        assert seen == [2, 3]

    play(story)

"""A worker says what surprises it, and a deleted topic does not end it."""

import logging

import pytest

from holdfast import GroupPosition
from holdfast.client.handlers.groups.group_notes import log_positions
from holdfast.errors import UnavailableError


def warnings(caplog, text):
    return [each for each in caplog.records if each.levelno == logging.WARNING and text in each.getMessage()]


async def test_a_handler_waits_for_its_deleted_topic_and_reads_the_new_one_whole(client, test, caplog):
    @test.subscriber("orders", group="billing")
    async def bill(_: bytes): ...

    @test.subscriber("trial", group="trying")
    async def attempt(_: bytes): ...

    await test.publish("trial", b"old")
    await test.settle()
    async with client:
        await client.delete_topic("trial")
        await test.publish("orders", b"1")
        await test.settle()
        assert len(test.calls("billing")) == 1
        assert len(warnings(caplog, "waits for topic trial")) == 1
        await client.create_topic("trial")
        await test.publish("trial", b"new")
        await test.settle()
    assert [record.value for record in test.calls("trying")] == [b"old", b"new"]


async def test_only_a_pattern_without_topics_is_warned_of_and_only_once(test, caplog):
    test.create_topic("orders.eu")

    @test.subscriber(["orders.*", "orders..*"], group="billing")
    async def bill(_: bytes): ...

    await test.settle()
    test.restart_broker()
    await test.settle()
    (warning,) = warnings(caplog, "matches no topic")
    assert "'orders..*'" in warning.getMessage()


async def test_a_member_that_returns_to_a_deleted_group_says_so(client, test, caplog, monkeypatch):
    @test.subscriber("orders", group="billing")
    async def bill(_: bytes): ...

    await test.publish("orders", b"1")
    await test.settle()
    test.restart_broker()
    await test.settle()
    assert not warnings(caplog, "was deleted")
    (runner,) = test._living_runners()
    async with client:
        with monkeypatch.context() as frozen:
            frozen.setattr(runner.link, "turn", lambda: False)
            runner.link._broken(UnavailableError("the worker is frozen"))
            await test.advance(60)
            await client.delete_group("billing")
    await test.settle()
    assert len(test.calls("billing")) == 2
    assert len(warnings(caplog, "was deleted while this worker was away")) == 1


@pytest.mark.parametrize(
    ("partitions", "advice"), [(3, "seek g --to position:t/1@7,7,7:"), (1_024, "describe g")]
)
async def test_a_position_is_logged_unless_it_is_too_long(partitions, advice, caplog):
    async def read(*_, **__):
        return GroupPosition("ab", {"t": (1, (7,) * partitions)})

    caplog.set_level(logging.INFO)
    await log_positions(read, ["g", "g"])
    (line,) = caplog.messages
    assert f"holdfast group {advice}" in line

"""The examples of the guide to groups do what the page says."""

import asyncio
import re

import pytest

import holdfast
from tests.support.advice import printed_commands, recipe
from tests.support.waiting import eventually

from .guide import blocks, run_block

PAGE = "build/consuming.md"


def collect(into):
    async def call(value):
        into.append(value)

    return call


async def test_each_group_gets_each_order_and_a_failing_group_delays_no_other(test):
    charged = []

    async def send_mail(customer):
        raise ConnectionError("the mail server is down")

    await run_block(
        blocks(PAGE, "Groups and order")[0], bus=test, charge=collect(charged), send_mail=send_mail
    )
    for cents in (1, 2):
        await test.publish("orders", {"customer": "ada", "cents": cents}, key="ada")
    await test.settle()
    assert (charged, len(test.calls("mail"))) == ([1, 2], 2)


async def test_a_group_that_starts_at_the_end_continues_where_it_stopped(test):
    notified = []
    test.create_topic("orders")
    for number in range(3):
        await test.publish("orders", {"id": number})
        await run_block(
            blocks(PAGE, "Choose where a new group starts")[0], bus=test, notify=collect(notified)
        )
        await test.settle()
        test.stop(*test.members)
        await test.settle()
    assert notified == [1, 2]


def test_a_group_returns_to_the_position_that_was_shown(advice):
    advice.topics("orders")
    advice.bus.create_group("billing", holdfast.GroupDefinition(topics="orders"))
    advice.publish("orders")
    advice.received("billing")
    later = advice.publish("orders")
    position = re.search(r"position:[^\s']+", advice.run("holdfast group describe billing").out)[0]
    advice.received("billing")
    advice.follow(recipe(PAGE, "A group's position", POSITION=position))
    assert sorted(n for n, times in advice.received("billing").items() if times == 2) == later


@pytest.mark.parametrize(("option", "value"), [("ordering", "key"), ("semantics", "exactly_once")])
def test_a_group_is_created_again_with_another_option(advice, option, value):
    handled = []

    async def bill(order: dict) -> None:
        handled.append(order["n"])

    advice.topics("orders")
    worker = advice.test.include(holdfast.subscriber("orders", group="billing")(bill))
    advice.publish("orders")
    advice.test.stop(worker)
    advice.busy.append("orders")
    (create,) = printed_commands(advice.follow("holdfast group delete billing"), "group create")
    advice.follow(f"{create} --{option} {value.replace('_', '-')}")
    advice.test.include(holdfast.subscriber("orders", group="billing", **{option: value})(bill))
    advice.test.advance(1)
    assert sorted(handled) == advice.published["orders"]


async def test_a_loop_acknowledges_and_retries(client, test):
    seen = []

    async def process(value):
        seen.append(value)
        if len(seen) == 1:
            raise ConnectionError("not yet")

    test.create_topic("orders")
    await test.publish("orders", "lamp")
    loop = asyncio.create_task(run_block(blocks(PAGE, "Your own loop")[0], bus=client, process=process))
    await eventually(lambda: seen)
    await test.advance(5)
    loop.cancel()
    await asyncio.wait([loop])
    assert seen == [b"lamp", b"lamp"]
    assert await client.retries("billing") == []

"""Each recipe of "Common tasks" does what the page says."""

import asyncio
import logging
from datetime import UTC, datetime, timedelta

import pytest

import holdfast
from holdfast.chaos.processes import free_ports
from holdfast.errors import DeadlineExceededError, UnavailableError
from holdfast.testing import TestBus, embedded
from tests.support.advice import printed_commands
from tests.support.commands import Commands
from tests.support.waiting import eventually

from .guide import blocks, run_block

PAGE = "build/common-tasks.md"


def lines(heading):
    return blocks(PAGE, heading, "sh")[0].splitlines()


@pytest.fixture
def commands(capsys, monkeypatch):
    """Begin three hours ago, because commands read a relative time by the real clock."""
    bus, start = (
        holdfast.connect_sync("broker.invalid:7450", lazy=True),
        datetime.now(UTC) - timedelta(hours=3),
    )
    with TestBus(bus, start=start) as test:
        yield Commands(test, capsys, monkeypatch)


@pytest.fixture
def shop(advice):
    advice.topics("orders")
    advice.bus.create_group("billing", holdfast.GroupDefinition(topics="orders"))
    return advice


def test_listing_and_peeking_consume_nothing(shop):
    shop.publish("orders", 12)
    shop.test.advance("3h")
    shop.bus.publish("orders", {"n": 99}, "ada")
    topics, groups, _ = (shop.run(line).out for line in lines("List topics and groups"))
    assert "orders" in topics
    assert " 13 " in groups
    assert [len(shop.run(line).out.splitlines()) for line in lines("Peek at records")] == [10, 1]
    assert shop.received("billing").total() == 13


def test_a_purge_skips_the_backlog_and_can_be_undone(shop):
    backlog = shop.publish("orders", 5)
    said = shop.follow(lines("Purge a backlog"))
    new = shop.publish("orders", 2)
    assert sorted(shop.received("billing")) == new
    shop.follow(printed_commands(said, "group seek"))
    assert sorted(shop.received("billing")) == backlog + new


def test_only_the_records_since_the_time_come_again(shop):
    old = shop.publish("orders")
    shop.test.advance("3h")
    recent = shop.publish("orders")
    shop.received("billing")
    shop.follow(lines("Handle records again since a time"))
    assert shop.received("billing") == dict.fromkeys(old, 1) | dict.fromkeys(recent, 2)


async def test_only_the_chosen_delayed_records_are_cancelled():
    bus = holdfast.connect("broker.invalid:7450")
    async with TestBus(bus, start=datetime.now(UTC)) as test:
        await bus.create_topic("orders")
        for delay in ("40d", "3d", "50d"):
            await bus.publish_later("orders", delay, delay=delay)
        code = blocks(PAGE, "Cancel many delayed records")[0]
        await run_block(code, bus=bus, datetime=datetime, UTC=UTC, timedelta=timedelta)
        assert [each.value for each in await bus.delayed("orders")] == [b"3d"]
        await test.advance("3d")
        assert [each.value for each in test.records("orders")] == [b"3d"]


async def test_a_wildcard_covers_later_topics_but_no_dead_letters(client, test):
    saved = []

    async def save(topic, event):
        saved.append(topic)

    await run_block(blocks(PAGE, "Subscribe with a wildcard")[0], bus=test, save=save)
    for topic in ("orders.eu", "orders.us.east", "orders.dead", "invoices"):
        test.create_topic(topic)
        await test.publish(topic, {})
        await test.settle()
    assert saved == ["orders.eu", "orders.us.east"]


async def test_urgent_work_passes_a_backlog(client, test):
    sent = []

    async def send(mail):
        await test.clock.sleep(1)
        sent.append(mail["kind"])

    await run_block(blocks(PAGE, "Do urgent work first")[0], bus=test, send=send)
    for topic in ["mail.bulk"] * 20 + ["mail.urgent"]:
        await test.publish(topic, {"kind": topic})
    await test.advance(1.5)
    assert sorted(sent) == ["mail.bulk", "mail.bulk", "mail.urgent"]


async def test_each_caller_gets_its_own_result():
    async def build(task):
        return {"of": task["id"]}

    bus = holdfast.connect()
    names = await run_block("\n".join(blocks(PAGE, "Get a task's result")), bus=bus, build=build)
    async with TestBus(bus):
        assert await asyncio.gather(*map(names["run_report"], "abc")) == [{"of": each} for each in "abc"]


@pytest.fixture
def address():
    return f"127.0.0.1:{free_ports(1, run=4)[0]}"


async def test_a_following_process_starts_without_brokers_and_survives_an_outage(tmp_path, address, caplog):
    bus, cache = holdfast.connect(address, connect_timeout=0.2, delivery_timeout=0.5), {}
    logger = logging.getLogger("prices")
    code = blocks(PAGE, "Send every event to every process")[0]
    names = await run_block(code, bus=bus, cache=cache, logger=logger, asyncio=asyncio)
    following = asyncio.create_task(names["follow_prices"]())
    await eventually(lambda: "cannot follow" in caplog.text)

    async def is_following():
        cache.update({b"lamp": 1, b"bulb": 2})
        await other.publish("prices", "3", key="lamp")
        await other.cut()
        return cache == {b"bulb": 2}

    async with embedded(tmp_path, {"listen": address}) as other:
        await other.create_topic("prices")
        await eventually(is_following, timeout=60)
    caplog.clear()
    # The outage outlasts the time after which a replay without its own timeout gives up.
    for _ in range(3):
        with pytest.raises((UnavailableError, DeadlineExceededError)):
            await bus.publish("prices", "4", key="unheard")
    async with embedded(tmp_path, {"listen": address}) as other:
        await other.publish("prices", "5", key="bulb")
        await eventually(lambda: not cache, timeout=60)
        assert "cannot follow" not in caplog.text
        following.cancel()
        await asyncio.wait([following])
        await bus.close()


@pytest.mark.release
async def test_a_web_application_answers_503_until_the_brokers_are_up(tmp_path, address):
    from fastapi import HTTPException

    code = blocks(PAGE, "Start or publish while the brokers are down")[0].replace("127.0.0.1:7450", address)
    names = await run_block(code, HTTPException=HTTPException)
    for _ in range(2):
        with pytest.raises(HTTPException, match="503"):
            await names["publish_order"]({"customer": "ada"})
        async with embedded(tmp_path, {"listen": address}) as other:
            await other.create_topic("orders", if_not_exists=True)
            await names["publish_order"]({"customer": "bob"})
    await names["bus"].close()

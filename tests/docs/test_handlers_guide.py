"""The examples of the guides to handlers and to the state of a partition do what the pages say."""

import asyncio
import contextlib
import threading
from dataclasses import dataclass

import pytest

import holdfast
from holdfast.testing import TestBus
from tests.support.waiting import eventually

from .guide import blocks, run_block

PAGE = "build/handlers.md"


@dataclass
class Order:
    id: int
    cents: int


async def define(heading, bus, number=0, **names):
    return await run_block(blocks(PAGE, heading)[number], bus=bus, Order=Order, **names)


async def test_the_first_handler_gets_typed_orders_and_an_invalid_one_is_parked():
    charged = []

    async def charge(cents):
        charged.append(cents)

    bus = (await run_block(blocks(PAGE, "Handlers")[0], __name__=__name__, charge=charge))["bus"]
    async with TestBus(bus) as test:
        for value in (Order(1, 1250), {"id": "two"}):
            await test.publish("orders", value, key="ada")
        await test.settle()
        assert charged == [1250]
        assert len(await bus.retries("billing", parked=True)) == 1


async def test_a_handler_reads_the_key_and_a_header(test, capsys):
    await define("Read the key and the headers", test)
    await test.publish("orders", Order(1, 5), key="ada", headers={"source": "bank"})
    await test.settle()
    assert capsys.readouterr().out == "1 b'ada' bank 1\n"


@pytest.mark.parametrize(("option", "at_once"), [('ordering="key", ', 16), ("", 1)])
async def test_concurrency_needs_keys_or_partitions(test, option, at_once):
    test.create_topic("orders", partitions=1)
    code = blocks(PAGE, "Handle several records at once")[0].replace('ordering="key", ', option)
    await run_block(code, bus=test, Order=Order, charge=test.clock.sleep)
    for number in range(20):
        await test.publish("orders", Order(number, 5), key=number)
    await test.settle()
    assert len(test.calls("billing")) == at_once


def test_a_blocking_handler_publishes():
    names = {"holdfast": holdfast, "Order": Order, "render_pdf": lambda order: b"%PDF"}
    exec(blocks(PAGE, "Call blocking code")[0], names)
    with TestBus(names["bus"]) as test:
        test.create_topic("invoices")
        test.publish("orders", Order(7, 5))
        test.settle()
        assert [(each.key, each.value) for each in test.records("invoices")] == [(b"7", b"%PDF")]


async def test_a_handler_reads_two_topics(test):
    saved = {}

    async def save(topic, event):
        saved[topic] = event

    await define("Read several topics", test, save=save)
    await test.publish("orders", {"n": 1})
    await test.publish("refunds", {"n": 2})
    await test.settle()
    assert saved == {"orders": {"n": 1}, "refunds": {"n": 2}}


async def test_a_call_that_takes_too_long_is_retried(test):
    await define("Time limits", test, charge=test.clock.sleep)
    await test.publish("orders", Order(1, 1_000))
    await test.advance(29)
    assert test.attempts("billing") == [1]
    await test.advance(4)
    assert test.attempts("billing") == [1, 2]


async def test_a_thread_stops_at_its_next_step_after_the_timeout():
    printed, may_go_on, ended = [], threading.Event(), threading.Event()

    def print_page(page):
        printed.append(page)
        may_go_on.wait(30)

    @contextlib.contextmanager
    def around(context):
        yield
        ended.set()

    bus = holdfast.connect("broker.invalid:7450", around=around)
    await define("Time limits", bus, 1, print_page=print_page)
    async with TestBus(bus, patience=0.01) as test:
        await test.publish("reports", ["one", "two"])
        await test.settle()
        await eventually(lambda: printed)
        await test.advance(60.5)
        may_go_on.set()
        assert await asyncio.to_thread(ended.wait, 30)
        assert printed == ["one"]


async def test_a_batch_waits_and_is_halved_until_the_failing_record_is_found(client, test):
    sizes = []

    async def insert_all(orders):
        sizes.append(len(orders))
        if Order(0, 0) in orders:
            raise ValueError("no price")

    test.create_topic("orders", partitions=1)
    await define("Batches", test, insert_all=insert_all)
    await client.publish_many("orders", [Order(number, number) for number in range(4)])
    await test.advance(0.4)
    assert sizes == []
    await test.advance(0.2)
    assert sorted(sizes) == [1, 1, 2, 2, 4]
    assert [each.offset for each in await client.retries("warehouse")] == [0]


async def test_the_state_of_a_partition_survives_its_worker(client, test):
    code = blocks("build/partition-state.md", "State of a partition")[0]
    for topic in ("sales", "totals"):
        test.create_topic(topic)
    for amount in (17, 5):
        await run_block(code, bus=test)
        await test.publish("sales", amount, key="ada")
        await test.advance(5)
        test.kill(*test.members)
    assert [each.value for each in test.records("totals")] == [b"17", b"22"]

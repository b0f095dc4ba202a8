"""The manual's rebuild of a projection and its named replay run as printed."""

import asyncio
import shlex
from datetime import UTC, datetime

import holdfast
from holdfast.cli.run import run
from tests.docs.guide import blocks, run_block
from tests.support.advice import recipe
from tests.support.waiting import eventually

PAGE = "build/rebuild.md"


async def test_repeated_passes_and_then_a_group_give_each_event_once_and_in_order(client, test):
    (code,), published, table = blocks(PAGE, "Rebuild a projection"), [], []
    topics = ["shop.placed", "shop.paid"]

    async def update_new_table(record):
        table.append((record.topic, record.key))

    for topic in topics:
        await client.create_topic(topic, partitions=3)
    start = "earliest"
    for keys in ([b"a", b"b", b"c"], [b"d"]):
        for event in [(topic, key) for key in keys for topic in topics]:
            await client.publish(event[0], b"", key=event[1])
            published.append(event)
        start = (await run_block(code, bus=client, update_new_table=update_new_table, start=start))["start"]
    assert table == published

    await client.publish("shop.placed", b"", key=b"e")
    cut = holdfast.Cut.parse(str(start))
    await client.create_group("new", holdfast.GroupDefinition(topics=topics, start=cut))
    assert [each.record.key for each in await client.receive("new", 100, wait=0)] == [b"e"]


async def test_a_named_replay_repeats_the_events_of_one_day(endpoint, capsys):
    stored = []

    async def store_invoice(order):
        stored.append(order["day"])

    async with holdfast.connect(endpoint) as bus:
        await bus.create_topic("orders")
        for day in (21, 22, 23):
            await bus.publish("orders", {"day": day}, timestamp=datetime(2026, 12, day, tzinfo=UTC))
        await run_block(blocks(PAGE, "Named replays")[0], bus=bus, store_invoice=store_invoice)
        running = asyncio.create_task(bus.run(signals=False))
        try:
            await eventually(lambda: len(stored) == 3)
            await eventually(lambda: bus.lag("invoices"), lambda lags: not any(it.records for it in lags))
            start, watch, delete = recipe(PAGE, "Named replays")
            for line in (start, watch, f"{delete} --yes"):
                assert await asyncio.to_thread(run, [*shlex.split(line)[1:], "--endpoint", endpoint]) == 0
        finally:
            bus.stop()
            await running
        assert await bus.replays() == []
    assert stored == [21, 22, 23, 22]
    assert "1 of 1 records handled, 0 filtered, 0 dead, 0 missed" in capsys.readouterr().out

"""Retries that keep hanging starve no first attempt that has to wait for its tenant's limit."""

import asyncio
from contextlib import suppress

import pytest

from holdfast import Record
from holdfast.records import partition_for


@pytest.mark.parametrize(
    ("limit", "rival", "follows"),
    [({"tenant_rate": "10/m"}, b"quick", b"healthy"), ({"tenant_concurrency": 1}, b"endless", b"hangs")],
    ids=["soon", "too late"],
)
async def test_the_slot_of_a_hanging_call_waits_for_a_limited_time(test, limit, rival, follows):
    calls, is_over = [], False

    async def handle(record: Record) -> None:
        if record.topic == "own":
            calls.append(record.value)
        end = test.clock.time() + {b"hangs": 70, b"endless": 400}.get(record.value, 0)
        while test.clock.time() < end - 0.01 and not is_over:
            with suppress(asyncio.CancelledError):
                await test.clock.sleep(end - test.clock.time())

    for topic in ("own", "other"):
        test.create_topic(topic, 2)
        options = {"ordering": "key", "fair_by": "tenant", "timeout": 20, **limit}
        test.subscriber(topic, group="g", **options)(handle)
    try:
        hanging = await test.publish("own", b"hangs", key="a", headers={"tenant": "x"})
        for number in range(40):
            await test.publish("other", rival, key=str(number), headers={"tenant": "y"})
        await test.advance(1)
        key = next(it for it in "bcdefgh" if partition_for(it.encode(), 2) != hanging.partition)
        await test.publish("own", b"healthy", key=key, headers={"tenant": "y"})
        await test.advance(390)
        assert calls[:2] == [b"hangs", follows]
    finally:
        is_over = True
        await test.advance(80)

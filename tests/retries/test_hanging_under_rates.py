"""A limit says nothing about a worker's free slots, so it must not change who gets them."""

import asyncio
from contextlib import suppress

import pytest

import holdfast
from holdfast import GroupDefinition, Record, Retry
from holdfast.testing import TestBus


@pytest.mark.parametrize("limit", [{}, {"rate_limit": 5}], ids=["no rate", "a rate that is never reached"])
async def test_a_handler_that_resumes_after_a_hang_gets_healthy_records_and_no_trial(limit):
    bus, is_over = holdfast.connect("127.0.0.1:1"), False

    @holdfast.subscriber("t", group="g", ordering="none", timeout=12)
    async def handle(record: Record):
        if record.value == b"healthy":
            return
        until = test.clock.time() + 23
        while test.clock.time() < until and not is_over:
            with suppress(asyncio.CancelledError):  # A thread ignores its timeout too.
                await test.clock.sleep(until - test.clock.time())
        raise TimeoutError

    endless = Retry(attempts=0, initial=1, maximum=1, jitter=0)
    options = {"retry": endless, "max_lease": 10, "fair_by": "key", "tenant_rate": "3/m", **limit}
    async with TestBus(bus, patience=20) as test:
        await bus.create_topic("t", partitions=1)
        await bus.create_group("g", GroupDefinition(topics="t", ordering="none", **options))
        await bus.publish_many("t", [b"hangs"] * 2, ["a", "b"])
        test.include(handle)
        await test.advance(50)
        await bus.publish_many("t", [b"healthy"] * 10, ["c"] * 10)
        await test.advance(180)
        is_over = True
        assert [call.value for call in test.calls("g")].count(b"healthy") >= 4

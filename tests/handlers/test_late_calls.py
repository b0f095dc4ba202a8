"""A key waits for a call that outlives its timeout, in every worker of the group."""

import asyncio
from contextlib import suppress

import pytest

from holdfast import Record


@pytest.mark.parametrize("concurrency", [1, 4])
@pytest.mark.parametrize("ordering", ["key", "partition"])
async def test_a_late_call_overwrites_no_newer_state_and_other_keys_go_on(test, ordering, concurrency):
    test.create_topic("parcels", 2)
    acks = [await test.publish("parcels", b"", key=f"k{number}") for number in range(8)]
    slow = acks[0].partition
    other = next(f"k{number}" for number, ack in enumerate(acks) if ack.partition != slow)
    writes, is_late = [], asyncio.Event()

    async def track(record: Record) -> None:
        if record.value == b"0" and record.attempt == 1:
            while not is_late.is_set():
                with suppress(asyncio.CancelledError):
                    await is_late.wait()
        if record.value:
            writes.append(record.value.decode())

    options = {"group": "g", "ordering": ordering, "timeout": 2, "concurrency": concurrency}
    for _ in range(2 if concurrency == 1 else 1):
        test.subscriber("parcels", **options)(track)
    try:
        await test.advance(5)
        for number in range(300):
            await test.publish("parcels", str(number), key="k0")
        await test.advance(100)
        await test.publish("parcels", "other", key=other)
        await test.advance(100)
        assert writes == ["other"]
    finally:
        is_late.set()
    await test.advance(10)
    assert writes == ["other", "0", *map(str, range(300))]

"""The guide to designing topics and events says what happens."""

from dataclasses import dataclass, field
from typing import Literal
from uuid import UUID, uuid4

import pytest

import holdfast

from .guide import blocks, run_block


async def test_an_event_keeps_its_place_in_a_retry_and_only_its_id_in_a_redrive(client, test):
    code = blocks("build/designing.md", "Designing topics and events")[0]
    names = await run_block(
        code,
        bus=client,
        __name__=__name__,
        dataclass=dataclass,
        field=field,
        Literal=Literal,
        UUID=UUID,
        uuid4=uuid4,
    )
    seen = []

    @test.subscriber("shop.orders", group="billing", retry=holdfast.Retry(attempts=2), dead_letter="dead")
    async def bill(event: dict, record: holdfast.Record):
        seen.append((event["id"], record.offset, record.headers))
        if not record.redriven:
            raise ConnectionError("the bank is down")

    await test.advance("1m")
    await client.redrive_dead_letters("dead")
    await test.settle()
    ids, offsets, headers = zip(*seen, strict=True)
    assert ids == (str(names["event"].id),) * 3
    assert offsets == (0, 0, 1)
    assert not headers[0], "no header carries the idempotency key"


@pytest.mark.parametrize(("ordering", "expected"), [("key", [1, 2]), ("partition", [])])
async def test_a_failing_record_without_a_key_holds_up_only_an_ordered_partition(test, ordering, expected):
    test.create_topic("jobs", partitions=1)
    handled = []

    @test.subscriber("jobs", group="workers", ordering=ordering)
    async def work(number: int):
        if number == 0:
            raise ConnectionError("the bank is down")
        handled.append(number)

    for number in range(3):
        await test.publish("jobs", number)
    await test.advance("1m")
    assert handled == expected

"""An operator settles records in a cluster of three, while a worker answers for the same records."""

import asyncio
from contextlib import suppress
from itertools import product

import pytest

from holdfast import GroupDefinition, Retry
from holdfast.errors import AlreadySettledError
from tests.support.sim_zones import ZonedBrokers


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
def test_an_operator_and_a_worker_settle_a_record_once(monkeypatch, ordering):
    async def program(bus, operator):
        async def answer_later(record, answer, seconds):
            await asyncio.sleep(seconds)
            await getattr(record, answer)()

        await bus.create_topic("u", partitions=1)
        await bus.create_topic("dead")
        retry = Retry(attempts=9, initial=600, maximum=600)
        await bus.create_group(
            "g", GroupDefinition(topics="u", ordering=ordering, retry=retry, dead_letter="dead")
        )
        async with bus.join("g") as member:
            records = aiter(member)
            if ordering != "partition":
                # This record holds the floor, so that only their bits settle the others.
                await bus.publish("u", b"first", "other")
                await (await anext(records)).park()
            values = []
            for answer, delay_ms in product(("nack", "reject"), [n / 2 for n in range(16)]):
                values.append(f"{answer} after {delay_ms}".encode())
                await bus.publish("u", values[-1], "ada")
                record = await anext(records)
                assert record.value == values[-1]
                answering = asyncio.create_task(answer_later(record, answer, delay_ms / 1000))
                with suppress(AlreadySettledError):
                    await operator.dead_letter_record("g", record[:3])
                await answering
            assert [each.value async for each in bus.dead_letters("dead")] == values

            # A member that waits is woken as soon as the record in its way is discarded.
            await bus.publish("u", b"poison", "ada")
            await (record := await anext(records)).nack()
            await bus.publish("u", b"next", "ada")
            following = asyncio.ensure_future(anext(records))
            await asyncio.sleep(1.1)
            await operator.discard_record("g", record[:3])
            assert (await asyncio.wait_for(following, 0.2)).value == b"next"

    ZonedBrokers(monkeypatch).play(program)

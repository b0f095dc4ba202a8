"""Iterators whose waits are cancelled, as a timeout does."""

import asyncio

import pytest

from holdfast import connect
from holdfast.errors import FailedPreconditionError, UnknownTopicError
from holdfast.testing import TestBus
from tests.support.waiting import eventually


@pytest.fixture
async def bus():
    async with TestBus(client := connect()):
        await client.create_topic("t", partitions=1)
        yield client


async def poll(items, iterations):
    """Return the next item, or None if it takes more than so many iterations of the event loop."""
    waiting = asyncio.ensure_future(anext(items))
    for _ in range(iterations):
        await asyncio.sleep(0)
    waiting.cancel()
    await asyncio.wait([waiting])
    return None if waiting.cancelled() else waiting.result()


@pytest.mark.parametrize(
    "source",
    [
        lambda bus: bus.join("g", topics="t"),
        lambda bus: bus.subscribe("t", "g", auto_ack=True),
        lambda bus: bus.replay("t", follow=True),
        lambda bus: bus.replay(["t"], follow=True),
    ],
)
async def test_a_cancellation_at_any_turn_loses_no_record(bus, source):
    records = aiter(source(bus))
    for iterations in range(30):
        assert await poll(records, iterations) is None
        published = bus.publish("t", iterations)
        record = await poll(records, iterations) or await anext(records)
        assert record.offset == (await published).offset
    await records.aclose()
    assert await anext(records, None) is None


@pytest.mark.parametrize("call", ["replay", "replay_batches", "dead_letters"])
async def test_an_iterator_that_cannot_continue_says_so(bus, call):
    items = getattr(bus, call)("t")
    assert await poll(items, 1) is None
    with pytest.raises(FailedPreconditionError, match="before its last item"):
        await anext(items)


async def test_an_error_between_two_polls_is_kept(bus):
    records = bus.replay("missing", follow=True)
    assert await poll(records, 1) is None
    await bus.publish("t", "meanwhile")
    with pytest.raises(UnknownTopicError):
        await anext(records)


@pytest.mark.parametrize("closed", [True, False])
async def test_a_replay_that_is_given_up_leaves_no_task(bus, closed):
    before, records = asyncio.all_tasks(), bus.replay("t", follow=True)
    assert await poll(records, 30) is None
    if closed:
        await records.aclose()
    else:
        del records
    await eventually(asyncio.all_tasks, before.issuperset)

"""Ordinary calls avoid grpcio's leak: it never frees an operation that fails or is cancelled.

See https://github.com/grpc/grpc/issues/43360.
"""

import asyncio
from contextlib import aclosing

import pytest
from grpc._cython import cygrpc

import holdfast
from tests.support.brokers import single


@pytest.fixture
async def leaked(monkeypatch):
    """Return a queue of the operations that the broker and the client in this test's loop leak."""
    found, execute_batch, own_loop = asyncio.Queue(), cygrpc.execute_batch, asyncio.get_running_loop()

    async def watched(call, operations, loop):
        try:
            await execute_batch(call, operations, loop)
        except BaseException:
            if loop is own_loop:
                found.put_nowait(operations)
            raise

    monkeypatch.setattr(cygrpc, "execute_batch", watched)
    return found


async def use_each_kind_of_call(bus):
    await bus.publish("t", b"published")
    async with bus.transaction() as transaction:
        transaction.publish("t", b"committed")
    assert [record async for record in bus.replay("t", start="earliest")]
    definition = holdfast.GroupDefinition(topics="t", start="earliest", ordering="none")
    received = await bus.receive("g", max_records=2, wait=30, definition=definition)
    assert await bus.settle(acks=[record.token for record in received]) == {}
    with pytest.raises(holdfast.UnknownTopicError):
        await bus.topic("absent")


async def test_a_connected_client_leaks_only_if_it_abandons_a_call(tmp_path, leaked):
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:
        await use_each_kind_of_call(bus)
        while_connecting = leaked.qsize()
        for _ in range(20):
            await use_each_kind_of_call(bus)
        assert leaked.qsize() == while_connecting
        for _ in range(while_connecting):
            leaked.get_nowait()

        async with aclosing(bus.replay("t", start="earliest", follow=True)) as records:
            await anext(records)
        assert await asyncio.wait_for(leaked.get(), 30)

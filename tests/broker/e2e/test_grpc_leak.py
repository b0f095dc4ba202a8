"""Ordinary calls avoid grpcio's leak: it never frees an operation that fails or is cancelled.

See https://github.com/grpc/grpc/issues/43360.
"""

import asyncio
from contextlib import aclosing

import pytest
from grpc._cython import cygrpc

import holdfast
from tests.support.brokers import single

DEFINITION = holdfast.GroupDefinition(topics="t", start="earliest", ordering="none")


class Operations:
    """Watches the operations of the broker and of the client in the running loop."""

    def __init__(self):
        self.sides = set()
        self.leaked = asyncio.Queue()
        self._loop = asyncio.get_running_loop()
        self._execute_batch = cygrpc.execute_batch

    async def execute_batch(self, call, operations, loop):
        self.sides.add("broker" if isinstance(call, cygrpc.RPCState) else "client")
        try:
            await self._execute_batch(call, operations, loop)
        except BaseException:
            if loop is self._loop:
                self.leaked.put_nowait(operations)
            raise


async def use_each_kind_of_call(bus, delivered):
    await bus.publish("t", b"published")
    async with bus.transaction() as transaction:
        transaction.publish("t", b"committed")
    assert [record async for record in bus.replay("t", start="earliest")]
    received = await bus.receive("callers", max_records=2, wait=30, definition=DEFINITION)
    assert await bus.settle(acks=[record.token for record in received]) == {}
    for _ in range(2):
        (await anext(delivered)).ack()
    with pytest.raises(holdfast.UnknownTopicError):
        await bus.topic("absent")


async def test_a_connected_client_leaks_only_if_it_abandons_a_call(tmp_path, monkeypatch):
    operations = Operations()
    monkeypatch.setattr(cygrpc, "execute_batch", operations.execute_batch)
    async with (
        single(tmp_path) as (broker, _),
        holdfast.connect(broker.client_address) as bus,
        bus.join("members", DEFINITION) as member,
    ):
        delivered = aiter(member)
        await use_each_kind_of_call(bus, delivered)
        operations.leaked = asyncio.Queue()  # A client that connects may cancel its calls for the status.
        for _ in range(20):
            await use_each_kind_of_call(bus, delivered)
        assert operations.sides == {"broker", "client"}
        assert operations.leaked.empty()

        async with aclosing(bus.replay("t", start="earliest", follow=True)) as records:
            await anext(records)
        assert await asyncio.wait_for(operations.leaked.get(), 30)

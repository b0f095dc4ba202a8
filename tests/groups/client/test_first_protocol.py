"""With a leader of release 0.1, a member confirms its own acks, and leaves no read behind."""

import asyncio

import pytest

import holdfast
from holdfast.client.consuming import group_stream
from holdfast.client.consuming.first_protocol import FirstProtocol
from holdfast.common.tasks import cancel
from holdfast.v1 import bus_pb2
from tests.support.fake_bus import FakeCluster


class OldCall:
    """Stands in for a call of protocol 0. A write ends only after the member has read the answers to it."""

    def __init__(self):
        self.responses = asyncio.Queue()
        self.answers = []
        self.read_cancelled = asyncio.Event()

    async def read(self):
        try:
            response = await self.responses.get()
        except asyncio.CancelledError:
            self.read_cancelled.set()
            raise
        self.responses.task_done()
        return response

    async def write(self, request):
        while self.answers:
            self.responses.put_nowait(self.answers.pop())
        await self.responses.join()
        for _ in range(10):
            await asyncio.sleep(0)  # The reader gets its turns to wait for the next message.

    def cancel(self):
        return True


async def read_until(call, kind):
    while not (response := await call.read()).HasField(kind):
        pass
    return getattr(response, kind)


async def holding_two_records():
    old = OldCall()
    call = FirstProtocol().over(old)
    assignment = bus_pb2.Assignment(partitions=[{"topic": "t"}])
    delivery = bus_pb2.Delivery(batches=[{"topic": "t", "first_offset": 0, "last_offset": 1}])
    old.responses.put_nowait(bus_pb2.SubscribeResponse(assignment=assignment))
    old.responses.put_nowait(bus_pb2.SubscribeResponse(delivery=delivery))
    await read_until(call, "delivery")
    return old, call


@pytest.mark.parametrize(
    ("offset", "answers"),
    [(0, [bus_pb2.SubscribeResponse(committed={"offsets": [{"topic": "t", "offset": 1}]})]), (1, [])],
    ids=["the answer overtakes the end of the write", "an ack beyond a gap gets no answer"],
)
async def test_the_last_ack_is_confirmed(offset, answers):
    old, call = await holding_two_records()
    old.answers += answers
    settled = asyncio.create_task(read_until(call, "settled"))
    settle = bus_pb2.Settle(number=7, acks=[{"slot": 1, "base": offset, "runs": [0, 1]}])
    await call.write(bus_pb2.SubscribeRequest(settle=settle))
    assert (await asyncio.wait_for(settled, 5)).number == 7

    # The member's read has returned, but the read of the call is still waiting.
    call.cancel()
    await asyncio.wait_for(old.read_cancelled.wait(), 5)


async def test_a_member_that_is_stopped_while_its_stream_ends_cancels_the_call(monkeypatch):
    calls, over = [], FirstProtocol.over

    def noted(memory, call):
        calls.append(call)
        return over(memory, call)

    async def interrupted(tasks):
        await cancel(tasks)
        raise asyncio.CancelledError

    monkeypatch.setattr(FirstProtocol, "over", noted)
    monkeypatch.setattr(group_stream, "cancel", interrupted)
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("t", partitions=1)
        await bus.publish("t", b"held")
        subscription = bus.subscribe("t", group="g")
        await subscription.take(1)
        await subscription.abandon()
        assert [call.cancelled() for call in calls] == [True]

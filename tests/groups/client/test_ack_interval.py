"""A member collects acks for the interval that its broker allows."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from holdfast.v1 import bus_pb2
from tests.support.member_kit import Member


def allow(member, interval_ms):
    member.hear(delivery=bus_pb2.Delivery(ack_interval_ms=interval_ms))


async def acks_sent(member):
    for _ in range(10):
        await asyncio.sleep(0)
    requests = [call.args[0] for call in member.call.write.call_args_list]
    return [sum(ack.runs[1] for ack in each.settle.acks) for each in requests if each.settle.acks]


@pytest.mark.parametrize("then", ["time", "nack", "extend", "settled", "close", "delivery", "revoking"])
async def test_acks_are_collected_until_something_needs_them(then, monkeypatch):
    loop = asyncio.get_running_loop()
    now = loop.time()
    monkeypatch.setattr(loop, "time", lambda: now)
    member = Member()
    member.call = AsyncMock()
    tasks = [asyncio.create_task(member.link._write(member.call))]
    await acks_sent(member)
    member.connect(0)
    allow(member, 30)
    for offset in range(4):
        taking = asyncio.create_task(member.take(1))
        assert await acks_sent(member) == ([1] if offset else []), "only the first ack leaves at once"
        member.hand(0, offset, ack_interval_ms=30)
        (record,) = await taking
        if offset < 3:
            record.ack()
    if then == "time":
        now += 0.031
    elif then == "nack":
        record.nack()
    elif then == "extend":
        record.extend(5)
    elif then == "delivery":
        allow(member, 0)
    elif then == "revoking":
        member.hear(revoking=bus_pb2.Revoking(slots=[1]))
    else:
        tasks.append(asyncio.create_task(getattr(member, then)()))
    assert await acks_sent(member) == [1, 2]
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)

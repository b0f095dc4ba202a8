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
async def test_acks_are_buffered_until_an_event_needs_them_sent(then, monkeypatch):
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


@pytest.mark.parametrize(
    ("ordering", "commits", "seconds", "credits"),
    [
        (bus_pb2.ORDERING_PARTITION, 24, 0.049, []),
        (bus_pb2.ORDERING_PARTITION, 24, 0.051, [24]),
        (bus_pb2.ORDERING_PARTITION, 25, 0.003, [25]),
        (bus_pb2.ORDERING_KEY, 1, 0.003, [1]),
    ],
)
async def test_the_credits_of_commits_are_collected_while_a_member_has_enough_records(
    ordering, commits, seconds, credits, monkeypatch
):
    loop = asyncio.get_running_loop()
    now = loop.time()
    monkeypatch.setattr(loop, "time", lambda: now)
    member = Member()
    member.call = AsyncMock()
    writing = asyncio.create_task(member.link._write(member.call))
    await acks_sent(member)
    member.connect(0, semantics=bus_pb2.SEMANTICS_EXACTLY_ONCE, ordering=ordering)
    await acks_sent(member)
    now += 0.003
    await acks_sent(member)
    member.hand(0, *range(100))
    for record in (await member.take(100))[:commits]:
        member.consumed([record])
        await acks_sent(member)
    now += seconds
    await acks_sent(member)
    requests = [call.args[0] for call in member.call.write.call_args_list]
    assert [each.credit.records for each in requests if each.HasField("credit")] == credits
    writing.cancel()
    await asyncio.wait([writing])

"""Members that work in threads, after their clock has jumped as it does in a pause."""

from __future__ import annotations

import asyncio

import pytest

import holdfast
from holdfast.client.consuming.lease_clock import LeaseClock
from holdfast.client.consuming.member_core import MemberCore
from tests.support.brokers import single


@pytest.mark.parametrize("style", ["join", "subscribe", "handler"])
async def test_the_next_record_waits_for_the_leader_and_costs_no_attempt(tmp_path, monkeypatch, style):
    clocks, begun, start = [], [], LeaseClock.__init__

    def with_a_jump(clock, wall_us):
        clocks.append(clock)
        start(clock, lambda: wall_us() + (3_600_000_000 if begun else 0))

    def begin(record):
        begun.append((record.offset, record.attempt, clocks[0].is_valid()))
        return record.offset == 2

    def work(address):
        with holdfast.connect_sync(address) as bus:
            bus.publish_many("t", range(3), ["k"] * 3)
            if style == "handler":

                @bus.subscriber("t", group="g")
                def handle(record: holdfast.Record) -> None:
                    if begin(record):
                        bus.stop()

                bus.run(signals=False)
                return
            definition = holdfast.GroupDefinition(topics="t")
            with bus.join("g", definition) if style == "join" else bus.subscribe("t", group="g") as member:
                next(filter(begin, member))

    monkeypatch.setattr(LeaseClock, "__init__", with_a_jump)
    async with single(tmp_path) as (broker, _):
        await asyncio.to_thread(work, str(broker.client_address))
    assert begun == [(offset, 1, True) for offset in range(3)]


async def test_a_blocking_member_gives_an_overdue_record_back(tmp_path, monkeypatch):
    overdue = [True]

    def work(address):
        with holdfast.connect_sync(address) as bus:
            bus.publish_many("t", range(3), ["k"] * 3)
            with bus.join("g", holdfast.GroupDefinition(topics="t", max_lease=600)) as member:
                records = iter(member)
                next(records).ack()
                monkeypatch.setattr(MemberCore, "is_overdue", lambda *_: overdue and overdue.pop())
                return [next(records) for _ in range(2)]

    async with single(tmp_path) as (broker, _):
        later = await asyncio.to_thread(work, str(broker.client_address))
    assert ([(it.offset, it.attempt) for it in later], overdue) == ([(1, 1), (2, 1)], [])

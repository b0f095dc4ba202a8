"""Would more workers help? Asked of real brokers while members work."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

import holdfast
from holdfast import GroupDefinition, GroupDiagnosis
from holdfast.errors import UnknownGroupError
from tests.support.brokers import single, three
from tests.support.shell import command_line
from tests.support.waiting import eventually

BY_KEY = GroupDefinition(topics=["t"], ordering="key")


async def until(bus: holdfast.Client, bottleneck: str) -> GroupDiagnosis:
    return await eventually(lambda: bus.diagnose_group("billing"), lambda it: it.bottleneck == bottleneck)


async def test_the_diagnosis_follows_the_bottleneck_from_workers_to_one_key(tmp_path: Path) -> None:
    async with three(tmp_path) as (brokers, clients):
        await clients[0].publish(b"x")
        for broker in brokers:  # followers ask the leader
            async with holdfast.connect(broker.client_address, discover=False) as bus:
                await bus.put_group("billing", BY_KEY)
                assert (await until(bus, "no members")).more_workers_help
        async with holdfast.connect(brokers[0].client_address) as bus:
            with pytest.raises(UnknownGroupError):
                await bus.diagnose_group("nobody")
            await bus.publish_many("t", [b""] * 50, [b"key-%d" % n for n in range(50)])
            async with bus.join("billing", max_in_flight=4, concurrency=4) as member:
                taken = aiter(member)
                held = [await anext(taken) for _ in range(4)]
                found = await until(bus, "workers")
                assert (found.busy, found.handlers, found.waiting) == (4, 4, 47)
                for record in held:
                    record.ack()
                for _ in range(47):
                    (await anext(taken)).ack()
                await until(bus, "none")
                await bus.publish_many("t", [b""] * 9, [b"acme"] * 9)
                await anext(taken)
                found = await until(bus, "key")
                assert (found.name, found.held_up, found.more_workers_help) == (b"acme", 8, False)


async def test_on_the_command_line(tmp_path: Path) -> None:
    async with single(tmp_path / "data") as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.put_group("billing", BY_KEY)
        await bus.publish("t", b"2 books")
        holdfast_command = command_line(broker.client_address, tmp_path)
        shown = await asyncio.to_thread(holdfast_command, "group", "describe", "billing")
        assert "1 record waits, and the group has no members.\nStart a worker." in shown.stdout
        shown = await asyncio.to_thread(holdfast_command, "group", "describe", "billing", "--json")
        assert json.loads(shown.stdout)["diagnosis"]["more_workers_help"] is True

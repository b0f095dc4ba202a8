"""What a worker does while its database is away, or does not answer."""

import asyncio
import re
from pathlib import Path
from unittest.mock import Mock

import holdfast
from holdfast.integrations.pruning_turns import async_pruning_turn, pruning_turn
from holdfast.testing import TestBus

TUTORIAL = (Path(__file__).resolve().parents[2] / "docs/start/first-service.md").read_text()


async def test_the_attempts_of_the_tutorial_outlast_an_outage():
    [options] = re.findall(r"(?s)once=database,\n(.*?)\)\nasync def bill", TUTORIAL)
    bus, billed = holdfast.connect(), []

    @bus.subscriber("orders", group="billing", **eval(f"dict({options})"))
    async def bill(order: str):
        if bus.clock.time() < back_at:
            raise ConnectionRefusedError
        billed.append(order)

    async with TestBus(bus) as test:
        back_at = bus.clock.time() + 420
        await test.publish("orders", "a", key="ada")
        await test.advance(600)
        assert (billed, test.dead_letters("orders.dead")) == (["a"], [])


async def test_a_pruning_that_hangs_is_logged_and_counted(monkeypatch, caplog):
    bus, metrics = holdfast.connect(), Mock()
    monkeypatch.setattr("holdfast.client.telemetry.long_waits.client_metrics", lambda: metrics)

    async def prune(offsets):
        await bus.clock.sleep(70)

    @bus.subscriber("orders", group="billing", prune=prune)
    async def bill(order: str):
        pass

    async with TestBus(bus) as test:
        await test.publish("orders", "a")
        await test.advance(300)
    assert re.findall(r"prune has not ended after (\d+) s", caplog.text) == ["30", "60"]
    assert (
        metrics.waited_for_database.call_args_list == [(({"operation": "prune", "group": "billing"},),)] * 2
    )


async def test_prunings_take_turns_but_pass_one_that_hangs(monkeypatch):
    order = []

    async def prune(name):
        async with async_pruning_turn():
            order.append(name)
            await asyncio.sleep(0)
            order.append(name)

    await asyncio.gather(prune("a"), prune("b"))
    monkeypatch.setattr("holdfast.integrations.pruning_turns._PATIENCE", 0)
    with pruning_turn():
        await prune("c")
    assert "".join(order) == "aabbcc"

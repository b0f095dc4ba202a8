"""The program of the guide to workers does what the page says, and so does its advice on deploys."""

import asyncio
import sys
from collections import Counter
from types import ModuleType

import httpx
import pytest

from holdfast import Retry, connect, subscriber
from holdfast.errors import GroupConflictError
from holdfast.testing import TestBus, embedded_broker
from tests.support.waiting import eventually

from .guide import blocks, run_block

PAGE = "build/workers.md"


async def test_a_handler_of_a_module_uses_the_lifespans_resource_and_the_client(monkeypatch):
    banks = []

    async def send(self, request, **options):
        banks.append(self)
        return httpx.Response(200, json={"paid": str(request.url)}, request=request)

    monkeypatch.setattr(httpx.AsyncClient, "send", send)
    app, billing = blocks(PAGE, "Resources and modules")
    monkeypatch.setitem(sys.modules, "billing", ModuleType("billing"))
    exec(billing, vars(sys.modules["billing"]))
    async with TestBus((await run_block(app))["bus"]) as test:
        test.create_topic("receipts")
        await test.publish("orders", {"cents": 1250})
        await test.settle()
        assert [each.value for each in test.records("receipts")] == [
            b'{"paid":"https://bank.example/charges"}'
        ]
        assert not banks[0].is_closed
    assert banks[0].is_closed


LEAKING = """
import itertools, os, holdfast
bus = holdfast.connect({address!r})

async def render(report):
    await bus.publish("printed", [report["n"], os.getpid()])

"""


@pytest.mark.release
@pytest.mark.skipif(sys.platform == "win32", reason="needs --workers")
@pytest.mark.parametrize("workers", [1, 2])
async def test_a_worker_that_stops_itself_loses_and_repeats_nothing(tmp_path, workers):
    async def printed():
        return [each.payload async for each in bus.replay("printed", payload=list, linearizable=True)]

    (code,) = blocks(PAGE, "Restart a worker after a number of records")
    async with embedded_broker() as address, connect(address) as bus:
        (tmp_path / "app.py").write_text(LEAKING.format(address=address) + code.replace("1000", "3"))
        for topic in ("reports", "printed"):
            await bus.create_topic(topic, partitions=1)
        await bus.publish_many("reports", [{"n": n} for n in range(8)])
        command = [sys.executable, "-m", "holdfast.cli", "run", "app:bus", "--workers", str(workers)]
        process = await asyncio.create_subprocess_exec(*command, cwd=tmp_path)
        try:
            if workers == 1:
                assert await asyncio.wait_for(process.wait(), 60) == 0
            count = 3 if workers == 1 else 8
            found = await eventually(printed, lambda all: len(all) >= count, timeout=120)
        finally:
            if process.returncode is None:
                process.terminate()
            await process.wait()
    assert [n for n, _ in found] == list(range(count))
    assert max(Counter(pid for _, pid in found).values()) == 3


async def deploy(test, **options):
    @subscriber("orders", **{"group": "billing"} | options)
    async def bill(order: dict) -> None:
        pass

    test.include(bill)
    await test.settle()


async def test_a_removed_option_keeps_its_value_except_for_the_ordering(client, test):
    await deploy(test, ordering="key", retry=Retry(initial=7))
    await deploy(test, ordering="key")
    assert (await client.group("billing")).definition.retry.initial == 7
    with pytest.raises(GroupConflictError):
        await deploy(test)


async def test_a_renamed_group_handles_all_records_again(test):
    await deploy(test)
    await test.publish("orders", {})
    await deploy(test, group="invoicing")
    assert [len(test.calls(group)) for group in ("billing", "invoicing")] == [1, 1]

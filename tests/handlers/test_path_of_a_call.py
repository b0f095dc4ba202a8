"""A successful call takes few steps, and busy handlers share their event loop evenly."""

import asyncio
from itertools import groupby

from holdfast import Record, subscriber
from holdfast.client.handlers.runner import Runner
from tests.support.work import LineCount

from .kit import FakeConnection, record


async def handle_all(handlers, count):
    members = [FakeConnection([record(offset) for offset in range(count)]) for _ in handlers]
    runners = [Runner(*pair) for pair in zip(handlers, members, strict=True)]
    tasks = [asyncio.create_task(runner.run()) for runner in runners]
    for member, runner in zip(members, runners, strict=True):
        await member.until(count)
        runner.stop()
    await asyncio.gather(*tasks)


async def test_a_successful_call_takes_few_steps():
    @subscriber("orders", group="g", ordering="none", prefetch=200)
    async def handle(record: Record) -> None: ...

    with LineCount() as counted:
        await handle_all([handle], 200)
    assert counted.lines / 200 < 250


async def test_the_turn_of_one_handler_does_not_shorten_that_of_another(monkeypatch):
    loop, calls = asyncio.get_running_loop(), []
    began = loop.time()
    monkeypatch.setattr(loop, "time", lambda: began + 0.003 * len(calls))

    def handler(name):
        @subscriber("orders", group=name, ordering="none", concurrency=1, prefetch=40)
        async def handle(record: Record) -> None:
            calls.append(name)

        return handle

    await handle_all([handler("a"), handler("b")], 40)
    assert {len(list(turn)) for _, turn in groupby(calls)} == {4}

"""A ``TestBus`` waits for a plain handler's thread, however long the system takes to run that thread."""

import asyncio
import threading

from holdfast.testing import TestBus


async def test_waiting_for_threads_is_not_taken_for_an_endless_test(monkeypatch):
    monkeypatch.setattr("holdfast.testing.bus._STEPS", 100)
    loop, handled = asyncio.get_running_loop(), []

    async with TestBus(patience=60) as bus:

        @bus.subscriber("t", group="g")
        def handle(number: int) -> None:
            loop.call_soon_threadsafe(loop.call_later, 0.01, (resumed := threading.Event()).set)
            resumed.wait(60)
            handled.append(number)

        for number in range(20):
            await bus.publish("t", number, key="k")
        await bus.settle()
    assert handled == list(range(20))

"""Handlers that block the event loop are named."""

from __future__ import annotations

import asyncio
import functools
import logging
import threading

import pytest

from holdfast.client.handlers.definition.subscriber import Handler, subscriber
from holdfast.client.handlers.loop_watch import LoopWatch
from holdfast.client.model.types import Record


class Told(logging.Handler):
    """Lets what blocks go on once a warning was logged."""

    def __init__(self) -> None:
        super().__init__()
        self.texts: list[str] = []
        self.some = threading.Event()

    def emit(self, record: logging.LogRecord) -> None:
        self.texts.append(record.getMessage())
        self.some.set()


@pytest.fixture
def told() -> object:
    told = Told()
    logger = logging.getLogger("holdfast.client.handlers.loop_watch")
    logger.addHandler(told)
    yield told
    logger.removeHandler(told)


async def blocked(told: Told, handler: Handler, call: object) -> None:
    watch = LoopWatch([handler], lambda: 0.02)
    watch.start()
    try:
        await call()  # type: ignore[operator]
        while len(told.texts) < 2:
            await asyncio.sleep(0.001)
    finally:
        watch.close()


async def test_a_handler_that_blocks_the_loop_is_named_with_the_time(told: Told) -> None:
    @subscriber("t", group="g")
    async def slow(record: Record) -> None:
        await asyncio.sleep(0)
        assert told.some.wait(60)

    await blocked(told, slow, functools.partial(slow, None))
    first, last = told.texts[:2]
    assert f"handler {slow.name}, at threading.py:" in first
    assert "asyncio.to_thread" in first
    assert f"handler {slow.name}" in last
    assert last.endswith("s in all")


async def test_a_loop_blocked_by_other_code_is_not_blamed_on_a_handler(told: Told) -> None:
    @subscriber("t", group="g")
    async def quick(record: Record) -> None: ...

    async def other() -> None:
        assert told.some.wait(60)

    await blocked(told, quick, other)
    assert told.texts[0].startswith("a part of this program that is no handler")

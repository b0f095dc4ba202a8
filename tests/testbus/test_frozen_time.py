"""Tests under a frozen clock pass, or fail with a message that names the clock."""

from __future__ import annotations

import asyncio
import sys
import time
from types import SimpleNamespace

import pytest

import holdfast
from holdfast.errors import FailedPreconditionError
from holdfast.testing import TestBus, embedded_sync


@pytest.fixture
def freeze(monkeypatch):
    """Return a function that stops the monotonic clock, as freezegun does."""
    monkeypatch.setitem(sys.modules, "freezegun.api", SimpleNamespace(real_monotonic=time.monotonic))
    return lambda: monkeypatch.setattr(time, "monotonic", lambda: 1_740_787_200.0)


@pytest.mark.parametrize("when", ["before", "inside"])
def test_a_testbus_works(freeze, when):
    @holdfast.subscriber("invoices", group="dunning")
    def remind(name: str, record: holdfast.Record) -> None:
        if record.attempt == 1:
            raise holdfast.RetryLater(60)

    async def attempts():
        async with TestBus() as bus:
            freeze()
            bus.include(remind)
            await bus.publish("invoices", "one")
            await bus.advance(61)
            return bus.attempts("dunning")

    if when == "before":
        freeze()
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        assert runner.run(attempts()) == [1, 2]


def test_an_embedded_broker_names_the_clock(freeze):
    freeze()
    with pytest.raises(FailedPreconditionError, match="the clock is frozen"), embedded_sync():
        pass

"""Tests under a frozen clock pass, or fail with a message that names the clock."""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from contextlib import closing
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


def test_a_synchronous_wait_times_out_if_only_the_tests_thread_sees_the_frozen_clock(monkeypatch):
    real, tester = time.monotonic, threading.current_thread()
    with TestBus() as test, monkeypatch.context() as patch:
        test.create_topic("invoices")
        # freezegun does this, because it ignores calls from within the module `threading`.
        patch.setattr(time, "monotonic", lambda: 1e9 if threading.current_thread() is tester else real())
        with closing(test.replay("invoices", follow=True)) as records, pytest.raises(TimeoutError):
            records.next(timeout=0.01)

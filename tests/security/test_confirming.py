"""Callers share one request to the leader, and only they hear of its failure."""

from __future__ import annotations

import asyncio
import gc

import pytest

from holdfast.errors import DeadlineExceededError
from holdfast.rpc.access.confirming import Confirmation


class CopyingBroker:
    """Stands for the bridge of a new broker, whose barriers time out while it copies the data."""

    def __init__(self):
        self.requests = asyncio.Queue()
        self.timed_out = asyncio.Event()

    async def barrier(self, timeout):
        self.requests.put_nowait(asyncio.current_task())
        await self.timed_out.wait()
        raise DeadlineExceededError("no leader confirmed the read in time")


async def test_a_failure_is_not_logged_after_its_caller_has_left():
    logged = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: logged.append(context["message"]))
    broker = CopyingBroker()
    caller = asyncio.create_task(Confirmation(broker).wait())
    request = await broker.requests.get()
    caller.cancel()
    await asyncio.wait([caller])
    broker.timed_out.set()
    await asyncio.wait([request])
    # An unread exception is logged only when its task is freed.
    del caller, request
    await asyncio.sleep(0)
    gc.collect()
    assert logged == []


async def test_a_failure_reaches_the_caller_that_stays():
    broker = CopyingBroker()
    confirmation = Confirmation(broker)
    leaving, staying = (asyncio.create_task(confirmation.wait()) for _ in range(2))
    await broker.requests.get()
    leaving.cancel()
    broker.timed_out.set()
    with pytest.raises(DeadlineExceededError, match="no leader confirmed"):
        await staying
    assert broker.requests.empty()

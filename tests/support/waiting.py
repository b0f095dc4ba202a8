"""Polling, for changes that no event announces."""

import asyncio
import inspect
import time

#: Seconds. This is below the time limit of a test, so that a failure shows the last value.
TIMEOUT = 90


async def eventually(read, holds=bool, *, timeout=TIMEOUT, interval=0.01, explain=str):
    """Call ``read`` until ``holds`` accepts its result, and return that result.

    ``read`` may return an awaitable. After the timeout, the test fails with the last result and with what
    ``explain`` returns, such as a log. The last attempt begins after the deadline, so a stall fails no test.
    """
    clock = asyncio.get_running_loop().time
    deadline = clock() + timeout
    while True:
        late, value = clock() >= deadline, read()
        if inspect.isawaitable(value):
            value = await value
        if holds(value):
            return value
        assert not late, _failure(value, timeout, explain)
        await asyncio.sleep(interval)


def eventually_sync(read, holds=bool, *, timeout=TIMEOUT, interval=0.05, explain=str):
    """Wait like ``eventually``, but block the thread."""
    deadline = time.monotonic() + timeout
    while True:
        late, value = time.monotonic() >= deadline, read()
        if holds(value):
            return value
        assert not late, _failure(value, timeout, explain)
        time.sleep(interval)


def _failure(value, timeout, explain):
    return f"still {value!r} after {timeout} s\n{explain()}"

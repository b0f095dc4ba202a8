"""Bundling the batches of a replay delays none of them, and keeps callbacks and errors in their place."""

import asyncio

import pytest

from holdfast.client.blocking.bundles import MAX_RECORDS, Bundler
from holdfast.errors import UnavailableError


async def test_ready_batches_come_together_up_to_the_bound():
    async def batches():
        for number in range(2 * MAX_RECORDS + 1):
            yield [number]

    bundles = [bundle async for bundle in Bundler().bundles(batches())]
    assert list(map(len, bundles)) == [MAX_RECORDS, MAX_RECORDS, 1]
    assert [batch for bundle in bundles for batch in bundle] == [batch async for batch in batches()]


async def test_callbacks_and_errors_follow_the_batches_before_them():
    bundler, calls = Bundler(), []

    async def batches():
        yield "a"
        bundler.in_order(calls.append)("caught up")
        yield "b"
        raise UnavailableError("gone")

    bundles = bundler.bundles(batches())
    assert (await anext(bundles), calls) == (["a"], [])
    assert (await anext(bundles), calls) == (["b"], ["caught up"])
    with pytest.raises(UnavailableError):
        await anext(bundles)


async def test_a_busy_caller_stops_the_reading_and_leaving_ends_it():
    published, read, ended = asyncio.Event(), asyncio.Queue(), asyncio.Event()

    async def batches():
        try:
            yield "a"
            await published.wait()
            for batch in "bcd":
                read.put_nowait(batch)
                yield batch
        finally:
            ended.set()

    bundles = Bundler().bundles(batches())
    assert await anext(bundles) == ["a"]
    published.set()
    assert await read.get() == "b"
    await bundles.aclose()
    await ended.wait()
    assert read.empty()


async def test_progress_without_batches_does_not_pile_up_while_the_caller_is_busy():
    bundler, calls, busy, ended = Bundler(), [], asyncio.Event(), asyncio.Event()
    on_progress, on_caught_up = bundler.in_order(calls.append), bundler.in_order(lambda: calls.append("end"))

    async def batches():
        yield "a"
        await busy.wait()
        for done in range(1_000):
            on_progress(done)
        on_caught_up()
        ended.set()

    bundles = bundler.bundles(batches())
    assert await anext(bundles) == ["a"]
    busy.set()
    await ended.wait()
    assert await anext(bundles, None) is None
    assert calls == [999, "end"]

"""Bundling the batches of a replay delays none of them, and keeps callbacks and errors in their place."""

import asyncio

import pytest

import holdfast
from holdfast.client.consuming.bundles import MAX_RECORDS, Bundler
from holdfast.client.consuming.resuming import ResumingReplay
from holdfast.client.model.types import Batch
from holdfast.errors import UnavailableError
from holdfast.records import decode_batch, encode_batch
from tests.support.fake_bus import FakeCluster

SMALL, LARGE = (decode_batch(encode_batch([bytes(size)] * 200)) for size in (1, 3_000))


def one_of(columns, index=0, *, partition=0, base=0):
    return Batch("t", partition, base, 0, columns, [index])


A, B, C, D = (one_of(SMALL, index) for index in range(4))


async def bundle_sizes(ready):
    async def batches():
        for batch in ready:
            yield batch

    bundles = [bundle async for bundle in Bundler().bundles(batches())]
    assert [batch for bundle in bundles for batch in bundle] == ready
    return list(map(len, bundles))


async def test_ready_batches_come_together_up_to_the_bound():
    ready = [one_of(SMALL, index) for index in range(2 * MAX_RECORDS + 1)]
    assert await bundle_sizes(ready) == [MAX_RECORDS, MAX_RECORDS, 1]


async def test_the_remains_of_large_batches_count_with_the_memory_that_they_hold():
    assert await bundle_sizes([one_of(LARGE, base=200 * n) for n in range(6)]) == [2, 2, 2]
    assert await bundle_sizes([one_of(LARGE, partition=n) for n in range(6)]) == [2, 2, 2]


async def test_interleaved_parts_of_large_batches_count_their_memory_once():
    assert await bundle_sizes([one_of(LARGE, n // 2, partition=n % 2) for n in range(50)]) == [2, 48]


async def test_callbacks_and_errors_follow_the_batches_before_them():
    bundler, calls = Bundler(), []

    async def batches():
        yield A
        bundler.in_order(calls.append)("caught up")
        yield B
        raise UnavailableError("gone")

    bundles = bundler.bundles(batches())
    assert (await anext(bundles), calls) == ([A], [])
    assert (await anext(bundles), calls) == ([B], ["caught up"])
    with pytest.raises(UnavailableError):
        await anext(bundles)


async def test_a_busy_caller_stops_the_reading_and_leaving_ends_it():
    published, read, ended = asyncio.Event(), asyncio.Queue(), asyncio.Event()

    async def batches():
        try:
            yield A
            await published.wait()
            for batch in (B, C, D):
                read.put_nowait(batch)
                yield batch
        finally:
            ended.set()

    bundles = Bundler().bundles(batches())
    assert await anext(bundles) == [A]
    published.set()
    assert await read.get() == B
    await bundles.aclose()
    await ended.wait()
    assert read.empty()


async def test_progress_without_batches_does_not_pile_up_while_the_caller_is_busy():
    bundler, calls, busy, ended = Bundler(), [], asyncio.Event(), asyncio.Event()
    on_progress, on_caught_up = bundler.in_order(calls.append), bundler.in_order(lambda: calls.append("end"))

    async def batches():
        yield A
        await busy.wait()
        for done in range(1_000):
            on_progress(done)
        on_caught_up()
        ended.set()

    bundles = bundler.bundles(batches())
    assert await anext(bundles) == [A]
    busy.set()
    await ended.wait()
    assert await anext(bundles, None) is None
    assert calls == [999, "end"]


@pytest.mark.parametrize("recovers", [True, False])
async def test_an_outage_counts_towards_the_timeout_only_while_the_caller_waits(monkeypatch, recovers):
    loop, read, skipped = asyncio.get_running_loop(), ResumingReplay._read, 0
    now, outage, failed = loop.time, asyncio.Event(), asyncio.Event()

    async def fail(*_):
        nonlocal skipped
        await outage.wait()
        skipped += 0 if recovers else 40
        failed.set()
        raise UnavailableError("gone")

    async def read_one_batch(*arguments):
        response = await read(*arguments)
        if response.batches:
            monkeypatch.setattr(ResumingReplay, "_read", fail)
        return response

    monkeypatch.setattr(loop, "time", lambda: now() + skipped)
    monkeypatch.setattr(ResumingReplay, "_read", read_one_batch)
    async with FakeCluster(message_batches=1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("t")
        await bus.publish("t", b"0")
        await bus.publish("t", b"1")
        bundles = Bundler().bundles(bus.replay_batches("t", timeout=60))
        assert (await anext(bundles))[0].values == [b"0"]
        outage.set()
        await failed.wait()
        failed.clear()
        skipped += 100
        rest = asyncio.ensure_future(anext(bundles))
        await failed.wait()
        if recovers:
            monkeypatch.setattr(ResumingReplay, "_read", read)
            assert (await rest)[0].values == [b"1"]
            assert await anext(bundles, None) is None
        else:
            with pytest.raises(UnavailableError, match="gone"):
                await rest

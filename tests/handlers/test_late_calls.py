"""A key waits for a call that outlives its timeout, in every worker of the group."""

import asyncio
import json
import re
import socket
import threading
from contextlib import suppress

import pytest
from asgiref.sync import sync_to_async

from holdfast import Record
from holdfast.client.handlers.execution import executor_watch
from holdfast.client.publishing.call_sends import CallSends
from holdfast.testing import TestBus
from tests.groups.recall_kit import play


@pytest.mark.parametrize("concurrency", [1, 4])
@pytest.mark.parametrize("ordering", ["key", "partition"])
async def test_a_late_call_overwrites_no_newer_state_and_other_keys_go_on(test, ordering, concurrency):
    test.create_topic("parcels", 2)
    acks = [await test.publish("parcels", b"", key=f"k{number}") for number in range(8)]
    slow = acks[0].partition
    other = next(f"k{number}" for number, ack in enumerate(acks) if ack.partition != slow)
    writes, is_late = [], asyncio.Event()

    async def track(record: Record) -> None:
        if record.value == b"0" and record.attempt == 1:
            while not is_late.is_set():
                with suppress(asyncio.CancelledError):
                    await is_late.wait()
        if record.value:
            writes.append(record.value.decode())

    options = {"group": "g", "ordering": ordering, "timeout": 2, "concurrency": concurrency}
    for _ in range(2 if concurrency == 1 else 1):
        test.subscriber("parcels", **options)(track)
    try:
        await test.advance(5)
        for number in range(300):
            await test.publish("parcels", str(number), key="k0")
        await test.advance(100)
        await test.publish("parcels", "other", key=other)
        await test.advance(100)
        assert writes == ["other"]
    finally:
        is_late.set()
    await test.advance(10)
    assert writes == ["other", "0", *map(str, range(300))]


WAYS = {
    "to_thread": asyncio.to_thread,
    "run_in_executor": lambda work: asyncio.get_running_loop().run_in_executor(None, work),
    "sync_to_async": lambda work: sync_to_async(work)(),
    "in a task": lambda work: asyncio.gather(asyncio.to_thread(work)),
}


@pytest.mark.parametrize("way", WAYS)
async def test_a_key_waits_for_the_thread_of_an_async_handler(way):
    writes, began, is_late = [], threading.Event(), threading.Event()

    def write_late():
        began.set()
        is_late.wait()
        writes.append("old")

    async with TestBus(patience=0.05) as test:
        test.create_topic("parcels")

        @test.subscriber("parcels", group="g", ordering="key", timeout=20, concurrency=4)
        async def track(state: str, record: Record) -> None:
            if (state, record.attempt) == ("old", 1):
                await WAYS[way](write_late)
            else:
                writes.append(state)

        try:
            for key, state in ("a", "old"), ("a", "new"), ("b", "other"):
                await test.publish("parcels", state, key=key)
            await test.advance(1)
            await asyncio.to_thread(began.wait)
            await test.advance(100)
            assert writes == ["other"]
        finally:
            is_late.set()
        while len(writes) < 4:
            await test.advance(10)
    assert writes == ["other", "old", "old", "new"]


def test_the_workers_of_a_uvloop_share_one_watch_which_leaves_other_work_alone(monkeypatch):
    call, is_late = CallSends.__new__(CallSends), threading.Event()

    async def main():
        loop = asyncio.get_running_loop()
        watch = executor_watch.watch_executors(loop)
        assert executor_watch.watch_executors(loop) is watch
        with monkeypatch.context() as patch:
            patch.setattr(executor_watch, "sends_of_call", lambda: call)
            waiting = asyncio.create_task(asyncio.to_thread(is_late.wait, 20))
            await asyncio.sleep(0)
        assert len(watch.unfinished(call)) == 1
        is_late.set()
        assert await waiting
        assert watch.unfinished(call) == []
        assert await asyncio.to_thread(sum, [1, 2]) == 3

    pytest.importorskip("uvloop").run(main())


@pytest.mark.parametrize("ordering", ["none", "key"])
async def test_no_retry_waits_for_a_lookup_or_in_a_group_without_order(ordering, monkeypatch):
    attempts, is_late = [], threading.Event()
    if ordering == "key":
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_: is_late.wait())

    async with TestBus(patience=0.05) as test:
        test.create_topic("parcels")

        @test.subscriber("parcels", group="g", ordering=ordering, timeout=20, concurrency=1)
        async def track(record: Record) -> None:
            attempts.append(record.attempt)
            if record.attempt == 1 and ordering == "key":
                await asyncio.get_running_loop().getaddrinfo("localhost", 80)
            elif record.attempt == 1:
                await asyncio.to_thread(is_late.wait)

        try:
            await test.publish("parcels", b"", key="a")
            await test.advance(100)
            assert attempts == [1, 2]
        finally:
            is_late.set()


def test_the_diagnosis_names_the_thread_until_it_ends(advice):
    test, is_late = advice.test, threading.Event()
    advice.topics("t", partitions=1)

    @test.subscriber("t", group="g", ordering="key", timeout=100, concurrency=2)
    async def track(_: bytes, record: Record) -> None:
        if record.attempt == 1:
            await asyncio.to_thread(lambda: is_late.wait())  # noqa: PLW0108

    where = r"t\[0\]@0 has exceeded its timeout of 100 s, and runs on in thread \S+, at test_late_calls"
    try:
        advice.bus.publish("t", b"", key="a")
        for change in (lambda: test.advance(110), test.restart_broker):
            change()
            test.advance(10)
            found = advice.bus.diagnose_group("g")
            ((worker, call),) = found.late_calls
            assert re.search(where, call)
            assert f"In worker {worker}, {call}." in found.in_words()
        assert re.search(where, " ".join(advice.run("doctor", status=3).out.split()))
        assert call in json.dumps(json.loads(advice.run("group describe g --json").out))
    finally:
        is_late.set()
    test.advance(10)
    assert advice.bus.diagnose_group("g").late_calls == ()


def test_a_broker_keeps_the_beginning_of_a_report_until_the_member_ends_it():
    async def story(it):
        await it.start("join", "key", {})
        async with it.bus.join("g", name="w") as member:
            for text, expected in ("x" * 1000, (("w", "x" * 400),)), ("", ()):
                member.report_late_call(text)
                await asyncio.sleep(30)
                assert (await it.bus.diagnose_group("g")).late_calls == expected

    play(story)

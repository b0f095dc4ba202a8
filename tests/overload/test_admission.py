"""Admission: bounds, turns, draining."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from holdfast.errors import OverloadedError, UnavailableError
from holdfast.rpc.overload.admission import Admission
from holdfast.rpc.services.publish.publish_stream import Incoming, StreamWindow
from holdfast.rpc.settings import Limits


async def settle() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


def test_calls_and_bytes_are_bounded() -> None:
    admission = Admission(2, 100)
    admission.enter(60)
    with pytest.raises(OverloadedError) as caught:
        admission.enter(41)
    assert caught.value.retry_after_ms
    admission.enter(40)
    with pytest.raises(OverloadedError):
        admission.enter(0)
    admission.leave(60)
    admission.enter(1)
    assert (admission.calls, admission.bytes) == (2, 41)


async def test_waiting_is_first_come_first_served() -> None:
    admission = Admission(10, 100)
    admission.enter(100)
    big = asyncio.ensure_future(admission.enter_wait(80))
    await settle()
    small = asyncio.ensure_future(admission.enter_wait(30))
    await settle()
    with pytest.raises(OverloadedError):
        admission.enter(0)  # unary calls do not overtake those who wait
    admission.leave(100)
    await big
    await settle()
    assert not small.done()
    admission.leave(80)
    await small
    assert (admission.calls, admission.bytes) == (1, 30)


async def test_giving_up_waiting_gives_the_turn_on() -> None:
    admission = Admission(10, 100)
    admission.enter(100)
    first = asyncio.ensure_future(admission.enter_wait(100))
    await settle()
    second = asyncio.ensure_future(admission.enter_wait(10))
    await settle()
    first.cancel()
    await settle()
    admission.leave(100)
    await second
    third = asyncio.ensure_future(admission.enter_wait(95))
    await settle()
    admission.leave(10)  # the turn is given...
    third.cancel()  # ...and not taken
    await asyncio.gather(third, return_exceptions=True)
    assert (admission.calls, admission.bytes) == (0, 0)


async def test_drain_refuses_new_ones_and_waits_for_old_ones() -> None:
    admission = Admission(10, 100)
    admission.enter(100)
    waiting = asyncio.ensure_future(admission.enter_wait(50))
    await settle()
    draining = asyncio.ensure_future(admission.drain(5))
    await settle()
    with pytest.raises(UnavailableError):
        await waiting
    with pytest.raises(UnavailableError):
        admission.enter(1)
    assert not draining.done()
    admission.leave(100)
    assert await draining
    assert await admission.drain(5)


async def test_drain_gives_up_in_time() -> None:
    admission = Admission(10, 100)
    admission.enter(1)
    assert not await admission.drain(0.001)


async def test_a_stream_keeps_room_for_its_next_request_and_gives_it_back() -> None:
    admission = Admission(10, 100)
    await admission.enter_wait(60)
    assert admission.crowded, "more than half is taken"
    sent: asyncio.Queue[bytes] = asyncio.Queue()

    class Context:
        read = staticmethod(sent.get)

    async def none() -> AsyncIterator[bytes]:
        yield b"gRPC's iterator is left alone"

    incoming, flow = Incoming(none(), Context(), admission), StreamWindow(Limits())
    sent.put_nowait(b"a" * 30)
    assert await incoming.next(flow) == b"a" * 30
    await incoming.admit(30)
    assert admission.bytes == 90
    following = asyncio.ensure_future(incoming.next(flow))
    await asyncio.sleep(0)
    assert admission.bytes == 90, "there is no room yet for as much again"
    admission.leave(60)
    for _ in range(3):
        await asyncio.sleep(0)
    assert admission.bytes == 60, "room is kept for the next one"
    sent.put_nowait(b"b" * 10)
    assert await following == b"b" * 10
    await incoming.admit(10)
    assert admission.bytes == 40, "and is as much as it needs"
    waiting = asyncio.ensure_future(incoming.next(flow))
    await asyncio.sleep(0)
    waiting.cancel()
    incoming.give_back()
    admission.leave(30)
    admission.leave(10)
    assert admission.bytes == admission.calls == 0


async def test_urgent_calls_get_an_eighth_more_capacity_and_go_first() -> None:
    admission = Admission(8, 80)
    admission.enter(80)
    with pytest.raises(OverloadedError):
        admission.enter(1)
    admission.enter(10, urgent=True)
    with pytest.raises(OverloadedError):
        admission.enter(1, urgent=True)
    later = asyncio.ensure_future(admission.enter_wait(10))
    await settle()
    first = asyncio.ensure_future(admission.enter_wait(10, urgent=True))
    await settle()
    admission.leave(10)
    await first
    assert not later.done()
    admission.leave(80)
    await later
    assert (admission.calls, admission.bytes) == (2, 20)

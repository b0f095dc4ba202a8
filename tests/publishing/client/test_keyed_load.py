"""Checks, in virtual time, that publishes with idempotency keys keep to pauses and priorities."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from holdfast.common.priorities import Priority
from holdfast.errors import (
    ClosedError,
    DeadlineExceededError,
    InvalidArgumentError,
    OverloadedError,
    UnavailableError,
)
from tests.publishing.client.keyed_rig import Rig
from tests.support.clocks import in_virtual_time

both_ways_to_be_bulk = pytest.mark.parametrize(("topic", "priority"), [("alarms", "bulk"), ("logs", None)])


@pytest.mark.parametrize("when_refused", ["wait", "fail"])
@in_virtual_time
async def test_a_hint_slows_down_publishes_that_are_awaited_one_at_a_time(when_refused: str) -> None:
    rig = Rig(when_refused=when_refused)
    rig.pause_ms = 1000
    for number in range(3):
        await rig.publish("orders", b"%d" % number)
        assert rig.seconds == number
    await rig.publish("logs", b"another topic")
    await rig.producer.close()
    assert rig.seconds == 2


@pytest.mark.parametrize("end", ["flush", "close"])
@in_virtual_time
async def test_a_pause_does_not_prolong_timeouts(end: str) -> None:
    rig = Rig(delivery_timeout=5)
    rig.pause_ms = 20_000
    await rig.publish("orders", b"0")
    with pytest.raises(DeadlineExceededError):
        await rig.publish("orders", b"1", timeout=1)
    assert rig.seconds == 1
    late = rig.publish("orders", b"2")
    await getattr(rig.producer, end)()
    with pytest.raises(DeadlineExceededError, match="nothing was stored"):
        await late
    assert (rig.seconds, rig.stored, rig.producers.buffered) == (6, [b"0"], 0)


@in_virtual_time
async def test_an_abort_ends_a_pause() -> None:
    rig = Rig()
    rig.pause_ms = 20_000
    await rig.publish("logs", b"0")
    paused = rig.publish("logs", b"1")
    await asyncio.wait([paused], timeout=1)
    await rig.producer.abort(ClosedError("closed"))
    with pytest.raises(ClosedError):
        await paused
    assert (rig.seconds, rig.producers.buffered) == (1, 0)


@both_ways_to_be_bulk
@pytest.mark.parametrize("critical", ["critical", None])
@in_virtual_time
async def test_critical_records_pass_a_full_buffer_of_refused_bulk_ones(
    topic: str, priority: str | None, critical: str | None
) -> None:
    rig = Rig(max_buffered_bytes=1000, batch_bytes=300)
    rig.refuses_bulk = True
    values = [b"%d" % number * 200 for number in range(6)]
    bulk = [rig.publish(topic, value, priority) for value in values[2:5]]
    await rig.refused.wait()
    with pytest.raises(OverloadedError, match="max_buffered_bytes"):
        await rig.publish(topic, values[5], priority)
    await asyncio.gather(*[rig.publish("alarms", value, critical) for value in values[:2]])
    assert rig.seconds == 0
    rig.refuses_bulk = False
    await rig.producers.drain()
    assert rig.seconds == 10
    await asyncio.gather(*bulk)
    assert (rig.stored, rig.producers.buffered) == (values[:5], 0)


@both_ways_to_be_bulk
@in_virtual_time
async def test_a_refusal_of_bulk_records_fails_no_others(topic: str, priority: str | None) -> None:
    rig = Rig(when_refused="fail")
    rig.refuses_bulk = True
    with pytest.raises(OverloadedError):
        await rig.publish(topic, b"refused", priority)
    rig.refuses_bulk = False
    await rig.publish("alarms", b"0")
    await rig.publish("orders", b"1")
    for name, word in [("orders", "bulk"), ("logs", None)]:
        with pytest.raises(OverloadedError, match="no room for bulk"):
            await rig.publish(name, b"unsent", word)
    assert (rig.seconds, rig.stored) == (0, [b"0", b"1"])


@in_virtual_time
async def test_records_keep_their_order_and_own_priority_when_their_topic_has_one() -> None:
    rig = Rig()
    await asyncio.gather(rig.publish("logs", b"0"), rig.publish("logs", b"1"))
    rig.publish("logs", b"2")
    rig.publish("logs", b"3", "bulk")
    rig.publish("logs", b"4")
    await rig.producer.flush()
    rig.publish("alarms", b"5")  # looked up while the producer closes
    await rig.producer.close()
    assert rig.stored == [b"%d" % number for number in range(6)]
    assert rig.priorities == [0, 0, 0, Priority.BULK, 0, 0]


@in_virtual_time
async def test_records_behind_a_refused_call_fail_at_once_if_the_caller_chose_so() -> None:
    rig = Rig(when_refused="fail", batch_bytes=300)
    rig.refuses_bulk = True
    for future in [rig.publish("logs", b"%d" % number * 200) for number in range(3)]:
        with pytest.raises(OverloadedError, match="no room for bulk"):
            await future
    assert (rig.seconds, rig.producers.buffered) == (0, 0)


@in_virtual_time
async def test_a_failed_lookup_does_not_fail_the_records_that_came_during_it() -> None:
    rig = Rig(delivery_timeout=30)
    look_up = rig.call

    async def time_out(method: Any, request: Any, timeout: float) -> None:
        rig.call = look_up
        await asyncio.sleep(timeout)
        raise DeadlineExceededError("no broker answers")

    rig.call = time_out
    early = rig.publish("orders", b"early")
    await asyncio.sleep(29)
    late = rig.publish("orders", b"late")
    with pytest.raises(DeadlineExceededError):
        await early
    await late
    assert rig.stored == [b"late"]
    assert rig.producers.buffered == 0


def go_down_until_the_first_record_is_given_up(rig: Rig, refuses_whole: bool = False) -> None:
    """Fail each request with record 0, so that the link seems to return just before its deadline."""
    attempt = rig.attempt

    async def fail(method: Any, request: Any, *_: Any) -> Any:
        if refuses_whole and len(request.records) > 2:
            raise InvalidArgumentError("one record is invalid")
        if request.records[0].value == b"0":
            raise UnavailableError("the link is down", retry_after_ms=400)
        return await attempt(method, request)

    rig.attempt = fail


@pytest.mark.parametrize("refuses_whole", [False, True])
@in_virtual_time
async def test_no_record_passes_one_with_its_deadline_that_was_given_up(refuses_whole: bool) -> None:
    rig = Rig(delivery_timeout=3, batch_bytes=1 << 20 if refuses_whole else 1)
    go_down_until_the_first_record_is_given_up(rig, refuses_whole)
    together = [rig.publish("orders", b"%d" % number) for number in range(4)]
    other_topic, patient = rig.publish("logs", b"other"), rig.publish("orders", b"patient", timeout=9)
    await asyncio.sleep(0.001)
    later = rig.publish("orders", b"later")
    for future in together:
        with pytest.raises(DeadlineExceededError, match="nothing was stored"):
            await future
    assert rig.seconds < 3
    await asyncio.gather(other_topic, patient, later)
    assert (rig.stored, rig.producers.buffered) == ([b"other", b"patient", b"later"], 0)


def block_the_loop(rig: Rig, seconds: float) -> None:
    """Let time pass within one iteration of the loop, as a program does that reads a slow source."""
    loop, time = rig.producer.loop, rig.producer.loop.time
    loop.time = lambda: time() + seconds


@in_virtual_time
async def test_a_late_record_does_not_fail_those_that_a_long_turn_of_the_loop_published_later() -> None:
    rig = Rig(delivery_timeout=3)
    late = rig.publish("orders", b"late")
    block_the_loop(rig, 3.1)
    await rig.publish("orders", b"in time")
    with pytest.raises(DeadlineExceededError):
        await late
    assert rig.stored == [b"in time"]


@in_virtual_time
async def test_a_whole_request_stays_whole_if_the_program_stalls_within_it() -> None:
    rig = Rig(delivery_timeout=3)
    futures = [rig.publish("orders", b"late")]
    block_the_loop(rig, 0.9)
    with rig.producer.together("orders"):
        futures.append(rig.publish("orders", b"first"))
        block_the_loop(rig, 2.2)
        futures.append(rig.publish("orders", b"second"))
    await asyncio.gather(*futures, return_exceptions=True)
    assert rig.stored == []

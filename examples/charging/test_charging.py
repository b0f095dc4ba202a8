"""Tries to break each recipe of the guide, with backlogs, late events, repeats and races."""

import asyncio
import json
import tomllib
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import httpx
import pytest
from sqlalchemy import select, text, update
from sqlalchemy.ext.asyncio import AsyncSession

from holdfast.errors import DeadlineExceededError, RequestRejectedError
from holdfast.testing import TestBus

from . import billing, worker
from .events import Reading, Start, Stopped
from .models import Hour, Status, Wallet, bus, transactions

pytestmark = pytest.mark.asyncio


async def report(event: Reading | Stopped, **options: Any) -> None:
    await bus.publish("sessions", event, key=event.session, **options)


async def rows(*columns: Any) -> list[tuple[Any, ...]]:
    async with transactions() as db:
        return sorted(tuple(row) for row in await db.execute(select(*columns)))


async def resume_after(seconds: float, group: str) -> None:
    await bus.clock.sleep(seconds)
    await bus.resume_group(group)


def values(test: TestBus, topic: str) -> list[str]:
    return [record.value.decode() for record in test.records(topic)]


def invoices(test: TestBus, session: str) -> list[int]:
    return [json.loads(it.value)["cents"] for it in test.records("invoices") if it.key == session.encode()]


async def test_after_a_backlog_only_the_silent_session_raises_an_alarm(test: TestBus) -> None:
    for session in ("healthy", "silent"):
        await report(Reading(session, "mall", 1))
    await test.settle()
    await bus.pause_group("silence")
    for _ in range(5):  # Both timers fire meanwhile, and most of these readings set one in the past.
        await test.advance("5m")
        await report(Reading("healthy", "mall", 1))
    await bus.resume_group("silence")
    await test.advance("9m")
    assert values(test, "alarms") == ["silent"]
    await test.advance("2m")
    assert values(test, "alarms") == ["silent", "healthy"]


async def test_a_late_reading_wakes_a_silent_session_but_not_a_stopped_one(test: TestBus) -> None:
    for event in (Reading("stopped", "mall", 1), Stopped("stopped"), Reading("silent", "mall", 1)):
        await report(event)
    await test.advance("11m")
    for session in ("stopped", "silent"):
        await report(Reading(session, "mall", 1), timestamp=bus.clock.now() - timedelta(hours=1))
    await test.advance("9m")
    assert await rows(Status.session, Status.state) == [("silent", "charging"), ("stopped", "stopped")]
    await test.advance("2m")
    assert values(test, "alarms") == ["silent", "silent"]


async def pay(cents: int, payment: str) -> int | None:
    try:
        return await bus.request("wallet.debit", cents, key="ada", reply=int, idempotency_key=payment)
    except RequestRejectedError:
        return None


async def test_concurrent_and_repeated_debits_do_not_overdraw(test: TestBus) -> None:
    test.include(worker.debit)  # A second worker.
    async with transactions.begin() as db:
        db.add(Wallet(customer="ada", cents=100))
    answers = await asyncio.gather(*[pay(70, f"payment-{n}") for n in range(5)])
    assert sorted(answers, key=bool) == [None, None, None, None, 30]
    assert [await pay(70, f"payment-{n}") for n in range(5)] == answers
    assert await pay(-70, "theft") is None
    assert await rows(Wallet.cents) == [(30,)]


async def test_a_debit_sees_what_another_program_takes_at_the_same_time(test: TestBus) -> None:
    async with transactions.begin() as db:
        db.add(Wallet(customer="ada", cents=100))
    async with transactions.begin() as other:
        await other.execute(update(Wallet).values(cents=Wallet.cents - 70))
        paying = asyncio.create_task(pay(70, "payment"))
        while not paying.done() and not await other.scalar(text("SELECT bool_or(NOT granted) FROM pg_locks")):
            pass  # The handler does not wait for the row yet.
    assert (await paying, await rows(Wallet.cents)) == (None, [(30,)])


@pytest.mark.parametrize(
    ("backlog", "transit", "calls", "starts"), [(0, 0, 1, 1), (31, 0, 0, 0), (29, 2, 1, 0)]
)
async def test_no_charger_starts_after_the_deadline(
    test: TestBus, monkeypatch: pytest.MonkeyPatch, backlog: int, transit: int, calls: int, starts: int
) -> None:
    in_time = []

    async def charger(request: httpx.Request) -> httpx.Response:
        await bus.clock.sleep(transit)
        in_time.append(bus.clock.now() < datetime.fromisoformat(json.loads(request.content)["deadline"]))
        return httpx.Response(200 if in_time[-1] else 410, text="started")

    api = httpx.AsyncClient(transport=httpx.MockTransport(charger), base_url="http://chargers")
    monkeypatch.setattr(worker, "chargers", api)
    await bus.pause_group("commands")

    asking = bus.request("charger.start", Start("c1", "s1"), key="c1", reply=str, timeout=30)
    resuming = asyncio.create_task(resume_after(backlog, "commands"))
    (answer,) = await asyncio.gather(asking, return_exceptions=True)
    await test.advance(10)
    await resuming
    assert answer == "started" if starts else isinstance(answer, DeadlineExceededError)
    assert (len(in_time), sum(in_time)) == (calls, starts)
    assert values(test, "replies:charger.start") == ["started" if starts else "expired"]


async def test_late_and_repeated_readings_count_once_in_their_own_hour(test: TestBus) -> None:
    ten = datetime(2026, 1, 1, 10, tzinfo=UTC)
    readings = [("a", "11:00:00Z", 1), ("b", "10:59:59Z", 20), ("a", "16:00:00+05:30", 300)]
    for _ in range(2):
        for session, time, wh in readings:
            at = datetime.fromisoformat(f"2026-01-01T{time}")
            await report(Reading(session, "mall", wh), timestamp=at, idempotency_key=f"{session}/{at}")
        await test.settle()
        await bus.seek_group("hours", to="earliest")  # The records come again, as after a crash.
    await test.settle()
    assert await rows(Hour.start, Hour.wh) == [(ten, 320), (ten + timedelta(hours=1), 1)]


async def charge(session: str, site: str) -> None:
    await report(Reading(session, site, 1000))
    await report(Stopped(session))


async def test_a_rebuild_corrects_only_the_wrong_invoices(test: TestBus) -> None:
    await bus.pause_group("billing-2")
    await charge("right", "mall")
    await charge("wrong", "depot")
    await report(Reading("open", "depot", 1000))
    await test.settle()
    await bus.resume_group("billing-2")
    for _ in range(2):  # After a crash, somebody runs the switch again.
        await billing.switch(1, 2)
    await report(Stopped("open"))
    await test.settle()
    assert [invoices(test, session) for session in ("right", "wrong", "open")] == [[40], [40, 25], [25]]


def before_the_switch_commits(monkeypatch: pytest.MonkeyPatch, act: Callable[[], Awaitable[None]]) -> None:
    """Run ``act`` once the new model has caught up, and before it becomes the live one."""
    wait = bus.wait_for_group

    async def wait_and_act(name: str, **options: Any) -> None:
        await wait(name, **options)
        if "until" not in options:
            await act()

    monkeypatch.setattr(bus, "wait_for_group", wait_and_act)


async def test_a_call_that_has_read_the_old_model_as_live_is_corrected(
    test: TestBus, monkeypatch: pytest.MonkeyPatch
) -> None:
    live_model = billing.live_model

    async def read_and_stall(db: AsyncSession) -> int:
        is_slow = any(cost.model == 1 for cost in db.dirty)
        model = await live_model(db)
        if is_slow:
            await bus.clock.sleep(5)
        return model

    async def stop() -> None:
        await report(Stopped("s"))
        await test.settle()

    await report(Reading("s", "depot", 1000))
    await test.settle()
    monkeypatch.setattr(billing, "live_model", read_and_stall)
    before_the_switch_commits(monkeypatch, stop)
    await billing.switch(1, 2)
    await test.advance(10)
    assert invoices(test, "s") == [40, 25]


async def test_a_new_model_that_is_behind_takes_no_invoice_back(
    test: TestBus, monkeypatch: pytest.MonkeyPatch
) -> None:
    resuming = []

    async def fall_behind() -> None:
        await bus.pause_group("billing-2")
        await charge("s", "mall")
        await report(Reading("s", "mall", 1000))  # This one is late.
        await test.settle()
        resuming.append(asyncio.create_task(resume_after(5, "billing-2")))

    before_the_switch_commits(monkeypatch, fall_behind)
    await billing.switch(1, 2)
    await test.advance(10)
    assert invoices(test, "s") == [40, 80]


async def test_every_event_reaches_a_topic_also_while_an_operator_is_added(test: TestBus) -> None:
    for name, headers in (("n", {"operator": "north"}), ("s", {"operator": "south"}), ("none", {})):
        await report(Reading(name, "mall", 1), headers=headers)
    await test.advance("11m")  # The timers belong to no operator.
    routes = tomllib.loads(Path(__file__).with_name("bus.toml").read_text())["routes"]
    rest = routes["unknown"]["where"].replace("'north'", "'north', 'south'")
    await bus.set_route("unknown", "sessions", to="operator.unknown", where=rest)
    await report(Reading("between", "mall", 1), headers={"operator": "south"})
    await bus.create_topic("operator.south")
    south = {
        name: value.replace("north", "south") for name, value in routes["north"].items() if name != "topics"
    }
    await bus.set_route("south", "sessions", **south)
    await test.settle()
    found = {
        it: sorted(r.key or b"" for r in test.records(f"operator.{it}"))
        for it in ("north", "south", "unknown")
    }
    assert found == {"north": [b"n"], "south": [b"between", b"s"], "unknown": [b"none", b"s"]}
    assert [route.errors for route in await bus.routes()] == [0, 0, 0]

"""The soak's activities pass on a healthy bus, report a wrong result, and go on after it."""

from __future__ import annotations

from contextlib import asynccontextmanager, nullcontext

import pytest

import holdfast
from holdfast.chaos.soak.applications import Compaction, ExactlyOnce, KeyedHandler, Routes, Timers, Visits
from holdfast.chaos.soak.copies import Archive, Standby
from holdfast.testing import TestBus

FAULTS = {
    "lost": lambda items: items[:-2],
    "repeated": lambda items: items + items[-2:],
    "reordered": lambda items: items[::-1],
}


@asynccontextmanager
async def prepared(kind):
    """Yield an activity in virtual time, and a function that does one round and returns its problems."""
    bus = holdfast.connect("testbus:1")
    async with TestBus(bus) as test, bus:
        await bus.set_archive("/archive")
        activity = Visits(bus, lambda: nullcontext(bus)) if kind is Visits else kind(bus)
        await activity.prepare()

        async def attempt():
            problems, deadline = [], test.clock.time() + 60

            async def wait():
                if test.clock.time() > deadline:
                    raise TimeoutError
                await test.advance(10)

            activity.wait = wait
            await activity.attempt(problems.append)
            return problems

        yield activity, attempt


@pytest.mark.parametrize(
    ("kind", "fault"),
    [
        (KeyedHandler, "lost"),
        (KeyedHandler, "reordered"),
        (ExactlyOnce, "repeated"),
        (Routes, "lost"),
        (Routes, "reordered"),
        (Compaction, "lost"),
        (Archive, "lost"),
        (Standby, "repeated"),
    ],
)
async def test_a_wrong_result_fails_its_round_and_no_other(kind, fault, monkeypatch):
    publish_many, spoil = holdfast.Client.publish_many, FAULTS[fault]

    async def faulty(bus, topic, values, keys=None):
        await publish_many(bus, topic, spoil(values), keys=keys and spoil(keys))

    async with prepared(kind) as (activity, attempt):
        assert await attempt() == []
        with monkeypatch.context() as patch:
            patch.setattr(holdfast.Client, "publish_many", faulty)
            (problem,) = await attempt()
        assert problem.startswith((f"{kind.name}, round 2: WrongResult", f"{kind.name}, round 2: Timeout"))
        assert await attempt() == []
        assert (activity.passed, activity.rounds) == (2, 3)


async def test_the_next_round_finds_a_late_duplicate():
    async with prepared(Routes) as (activity, attempt):
        assert await attempt() == []
        await activity.bus.publish("routes.out", activity.values(1)[0])
        assert "surplus [b'1 000']" in (await attempt())[0]


async def test_a_surplus_tick_is_found():
    async with prepared(Timers) as (activity, attempt):
        assert await attempt() == []
        await activity.bus.run_schedule("ticks")
        assert "repeated a tick" in (await attempt())[0]


async def test_ticks_are_read_again_if_retention_overtakes_their_replay(monkeypatch):
    errors, replay = [holdfast.OffsetOutOfRangeError("overtaken")], holdfast.Client.replay

    def overtaken(bus, topic, **options):
        if topic == "ticks" and errors:
            raise errors.pop()
        return replay(bus, topic, **options)

    monkeypatch.setattr(holdfast.Client, "replay", overtaken)
    async with prepared(Timers) as (_, attempt):
        assert (await attempt(), errors) == ([], [])


async def test_a_visit_deletes_what_it_has_created():
    async with prepared(Visits) as (activity, attempt):
        assert await attempt() == []
        assert [topic.name for topic in await activity.bus.topics()] == ["visits"]
        assert await activity.bus.groups() == await activity.bus.routes() == []


async def test_visits_reuse_their_names_except_those_that_a_failed_round_may_have_left(monkeypatch):
    monkeypatch.setattr(Visits, "NAMES", 2)
    names, delete_group = [], holdfast.Client.delete_group

    async def fails_in_the_fourth_round(bus, name):
        names.append(name)
        if len(names) == 4:
            raise TimeoutError
        await delete_group(bus, name)

    monkeypatch.setattr(holdfast.Client, "delete_group", fails_in_the_fourth_round)
    async with prepared(Visits) as (_, attempt):
        assert [len(await attempt()) for _ in range(7)] == [0, 0, 0, 1, 0, 0, 0]
    assert names[0] == names[2] != names[1] == names[3]
    assert names[3] not in names[4:]
    assert names[4] == names[6]

"""Routes on real brokers: starts, waiting, `where`, redrives and the command line."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

import holdfast as hf
from holdfast.errors import DeadlineExceededError, InvalidArgumentError, UnknownRouteError
from holdfast.testing import TestBus


async def values(bus, topic):
    return [record.value async for record in bus.replay(topic, linearizable=True)]


async def create(bus, *names):
    for name in names:
        await bus.create_topic(name)


async def test_a_route_begins_at_a_time_or_an_offset(endpoint):
    async with hf.connect(endpoint) as bus:
        await create(bus, "rs", "rs.time", "rs.offset", "rs.latest")
        days = [datetime(2026, 1, day, tzinfo=UTC) for day in (1, 2, 3)]
        await bus.publish_many("rs", [b"1", b"2", b"3"], timestamps=days)
        for name, start, wanted in (
            ("time", days[1], [b"2", b"3"]),
            ("offset", 2, [b"3"]),
            ("latest", "latest", []),
        ):
            await bus.set_route(f"rs-{name}", "rs", to=f"rs.{name}", start=start)
            await bus.wait_for_route(f"rs-{name}")
            assert await values(bus, f"rs.{name}") == wanted
        with pytest.raises(InvalidArgumentError, match="single source"):
            await bus.set_route("rs-both", ["rs", "rs.time"], to="rs.latest", start=0)
        with pytest.raises(UnknownRouteError):
            await bus.route("rs-both")


async def test_a_route_waits_for_a_full_target_and_says_so(endpoint):
    async with hf.connect(endpoint) as bus:
        await create(bus, "rw")
        await bus.create_topic("rw.full", backlog=[hf.BacklogLimit("rw-slow", max_records=4)])
        async with bus.join("rw-slow", hf.GroupDefinition(topics=["rw.full"])):
            await bus.publish_many("rw.full", [b"own"] * 4)
            await bus.set_route("rw", "rw", to="rw.full")
            await bus.publish_many("rw", [b"copy"] * 20)
            with pytest.raises(DeadlineExceededError, match="it waits: group 'rw-slow' is"):
                await bus.wait_for_route("rw", timeout=1.0)
            route = await bus.route("rw")
            assert route.state == "waiting"
            assert route.lag >= 16  # The broker's view of a backlog may be a moment old.
            await bus.change_topic("rw.full", backlog=[])
            route = await bus.wait_for_route("rw")
            assert (route.state, route.routed) == ("running", 20)


async def test_a_record_is_followed_to_its_copy_and_a_dead_letter_is_redriven(endpoint):
    async with hf.connect(endpoint) as bus:
        await create(bus, "rf", "rf.big", "rf.failed")
        await bus.set_route("rf", "rf", to="rf.big", where="json.n > 1", dead_letter="rf.failed")
        await bus.publish_many("rf", [b'{"n": 1}', b'{"n": 2}', b"text"])
        await bus.wait_for_route("rf")
        assert [(await bus.find_record("rf", 0, offset)).routes for offset in range(3)] == [
            (hf.RecordInRoute("rf", "no match"),),
            (hf.RecordInRoute("rf", "copied", ("rf.big", 0, 0)),),
            (hf.RecordInRoute("rf", "failed", ("rf.failed", 0, 0), "the value is not JSON"),),
        ]
        copy = await bus.find_record("rf.big", 0, 0)
        assert (copy.routed_by, copy.routed_from) == ("rf", ("rf", 0, 1))
        await bus.set_route("rf", "rf", to="rf.big")
        await bus.redrive_dead_letters("rf.failed")
        await bus.wait_for_route("rf")
        assert await values(bus, "rf.big") == [b'{"n": 2}', b"text"]


async def test_a_test_bus_routes_to_its_handlers():
    bus, seen = hf.connect("localhost:1"), []

    @bus.subscriber("big", group="review")
    async def review(record: hf.Record) -> None:
        seen.append((record.key, record.routed_from))

    async with TestBus(bus) as test:
        await create(bus, "orders")
        await test.settle()
        await bus.set_route("big", "orders", to="big", where="json.cents > 5", new_key="json.who")
        for cents in (1, 9):
            await test.publish("orders", {"cents": cents, "who": "ada"})
        await test.settle()
        assert seen == [(b"ada", ("orders", 0, 1))]
        assert (await bus.wait_for_route("big")).lag == 0


async def test_a_test_bus_without_a_client_creates_the_topics_of_a_route():
    async with TestBus() as test:
        await test.set_route("eu", "orders", to="orders.eu", where="headers.region == 'eu'")
        for region in ("us", "eu"):
            await test.publish("orders", region.encode(), headers={"region": region})
        await test.settle()
        assert [record.value for record in test.records("orders.eu")] == [b"eu"]

"""Routes on real brokers: starts, waiting, `where`, redrives and the command line."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import holdfast as hf
from holdfast import backup
from holdfast.cluster.routing.events import RouteStepped
from holdfast.errors import (
    DeadlineExceededError,
    InvalidArgumentError,
    UnknownRouteError,
)
from holdfast.rpc.overload.admission import Admission
from holdfast.rpc.telemetry import spans
from holdfast.rpc.telemetry.gauges import GroupsMoment, text
from holdfast.rpc.telemetry.source import GaugeSource
from holdfast.testing import TestBus
from tests.support.brokers import single


async def values(bus, topic):
    return [record.value async for record in bus.replay(topic, linearizable=True)]


async def create(bus, *names):
    for name in names:
        await bus.create_topic(name)


@pytest.mark.quick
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
            await bus.set_route(f"rs-{name}", "rs", to=f"rs.{name}", start=start, time_basis="record")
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
            await bus.publish_many("rw", [b"copy"] * 500)
            with pytest.raises(DeadlineExceededError, match="it waits: group 'rw-slow' is"):
                await bus.wait_for_route("rw", timeout=1.0)
            route = await bus.route("rw")
            assert route.state == "waiting"
            assert route.lag > 250  # The broker's view of a backlog may be a moment old.
            await bus.change_topic("rw.full", backlog=[])
            route = await bus.wait_for_route("rw")
            assert (route.state, route.routed) == ("running", 500)


async def test_a_record_is_followed_to_its_copy_and_a_dead_letter_is_redriven(endpoint):
    async with hf.connect(endpoint) as bus:
        await create(bus, "rf", "rf.big", "rf.failed")
        await bus.set_route("rf", "rf", to="rf.big", where="json.n > 1", dead_letter="rf.failed")
        await bus.publish_many("rf", [b'{"n": 1}', b'{"n": 2}', b"text"])
        await bus.wait_for_route("rf")
        assert [(await bus.find_record("rf", 0, offset)).routes for offset in range(3)] == [
            (hf.RecordInRoute("rf", "no match"),),
            (hf.RecordInRoute("rf", "copied", ("rf.big", 0, 0)),),
            (
                hf.RecordInRoute(
                    "rf",
                    "failed",
                    ("rf.failed", 0, 0),
                    "the value is not JSON; first select the JSON records by a header or the key",
                ),
            ),
        ]
        copy = await bus.find_record("rf.big", 0, 0)
        assert (copy.routed_by, copy.routed_from) == ("rf", ("rf", 0, 1))
        await bus.set_route("rf", "rf", to="rf.big", dead_letter="rf.failed")
        await bus.redrive_dead_letters("rf.failed")
        await bus.wait_for_route("rf")
        assert await values(bus, "rf.big") == [b'{"n": 2}', b"text"]
        redriven = await bus.find_record("rf", 0, 2)
        assert redriven.routes == (hf.RecordInRoute("rf", "copied", ("rf.big", 0, 1)),)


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
        assert (await test.route("eu")).routed == 1


def test_commands_and_the_sync_client(holdfast, endpoint):
    with hf.connect_sync(endpoint) as bus:
        for name in ("rc", "rc.all"):
            bus.create_topic(name)
        bus.set_route("rc", "rc.typo.*", to="rc.all")
        assert (bus.route("rc").state, bus.route("rc").reason) == (
            "waiting",
            "none of its source topics exists",
        )
        again = ("route", "set", "rc", "--topic", "rc", "--to", "rc.all", "--where")
        assert holdfast(*again, "none", "--start", "earliest").stderr.count("ignored") == 1
        assert (bus.route("rc").state, bus.route("rc").where) == ("running", None)
        assert "it is empty" in holdfast(*again, "", status=2).stderr
        assert "column 5" in holdfast(*again, "key = 'a'", status=1).stderr
        assert '"matches":true' in holdfast("route", "explain", "rc", "-5", "--json").stdout
        bus.create_topic("rc.dead")
        bus.set_route("rc", "rc", to="rc.all", where="json.n > 1", dead_letter="rc.dead")
        bus.publish("rc", "text")
        bus.wait_for_route("rc")
        moved = holdfast("route", "seek", "rc", "--to", "earliest", "--yes")
        assert "moved rc" in moved.stdout
        assert "earlier dead letters stay in rc.dead" in moved.stderr


async def test_a_restore_keeps_a_route_at_its_position_and_gauges_show_it(tmp_path):
    async with single(tmp_path / "old") as (broker, _), hf.connect(broker.client_address) as bus:
        await create(bus, "a", "b")
        await bus.set_route("r", "a", to="b", where="json > 0", on_filter_error="skip")
        await bus.publish_many("a", [b"1", b"text"])
        await bus.wait_for_route("r")
        await bus.backup(tmp_path / "backup")
    backup.restore(tmp_path / "backup", tmp_path / "new", node_id=broker.settings.node_id)
    async with (
        single(tmp_path / "new", cluster_id=broker.settings.cluster_id) as (broker, _),
        hf.connect(broker.client_address) as bus,
    ):
        await bus.publish("a", b"2")
        await bus.wait_for_route("r")
        assert await values(bus, "b") == [b"1", b"2"]
        shown = text(GaugeSource(broker.store, broker.engine.status, Admission(1, 1), GroupsMoment)())
        for name, value in (("routed_total", 2), ("errors_total", 1), ("lag", 0), ("waiting", 0)):
            assert f'holdfast_route_{name}{{route="r"}} {value}.0' in shown


async def test_a_copy_continues_the_trace_with_a_span_of_its_route():
    exported, provider, events = InMemorySpanExporter(), TracerProvider(), []
    provider.add_span_processor(SimpleSpanProcessor(exported))
    parent = f"00-{'a' * 32}-{'b' * 16}-01"
    async with TestBus() as test:
        test._node.services.node.events = events.append
        await test.set_route("r", "a", to="b")
        await test.publish("a", b"1", headers={"traceparent": parent})
        await test.settle()
        assert test.records("b")[0].header("traceparent") == parent.encode()
    (event,) = [each for each in events if isinstance(each, RouteStepped)]
    spans.handlers(provider.get_tracer("test"))[RouteStepped](event)
    (span,) = exported.get_finished_spans()
    assert (span.name, f"{span.context.trace_id:x}") == ("holdfast.route", "a" * 32)

"""The age of an outbox's oldest row is a metric and a finding, whatever holds the row back."""

import asyncio
import sqlite3
import time
from contextlib import asynccontextmanager, closing
from datetime import UTC, datetime
from unittest.mock import Mock

import httpx
import pytest

import holdfast
from holdfast.chaos.ports import free_ports
from holdfast.client.telemetry import metrics
from holdfast.errors import InvalidArgumentError
from holdfast.operations.checkup import check_up
from holdfast.outbox import Relay, SqliteOutbox
from holdfast.testing import TestBus
from tests.support.brokers import single
from tests.support.console import serve
from tests.support.secure_clients import secured
from tests.support.waiting import eventually

OUTBOX = SqliteOutbox()


@pytest.fixture
def db(tmp_path):
    with closing(sqlite3.connect(tmp_path / "db")) as connection:
        OUTBOX.create(connection)
        yield connection


def put(db, topic, *, age=0, **options):
    with db:
        OUTBOX.put(db, topic, b"1", **options)
        db.execute(
            "UPDATE holdfast_outbox SET created_us = created_us - ? WHERE id = last_insert_rowid()",
            [age * 10**6],
        )


@asynccontextmanager
async def relaying(bus, tmp_path):
    relay = Relay(bus, OUTBOX, lambda: sqlite3.connect(tmp_path / "db"), poll=0.05)
    running = asyncio.create_task(relay.run())
    try:
        yield
    finally:
        relay.stop()
        await running


@pytest.mark.not_with_secure("the console of this test has no certificate")
async def test_each_cause_shows_in_doctor_console_and_metrics_until_it_is_fixed(db, tmp_path, monkeypatch):
    monkeypatch.setattr("holdfast.outbox.relay.REPORT_EVERY", 0.05)
    monkeypatch.setattr("holdfast.outbox.relay.REST", 0.2)
    for topic, minutes in (("misspelt", 30), ("windowless", 20), ("strict", 10)):
        put(db, topic, age=minutes * 60)
        put(db, topic)
    page = f"127.0.0.1:{free_ports(1)[0]}"
    async with (
        single(tmp_path / "broker", telemetry={"enabled": True, "prometheus": page}) as (broker, _),
        holdfast.connect(broker.client_address) as bus,
        serve(broker.client_address) as console,
        httpx.AsyncClient(trust_env=False) as http,
    ):

        async def findings():
            return [each.title for each in (await check_up(bus, limit=5)).findings if "utbox" in each.title]

        async def ages():
            lines = (await http.get(f"http://{page}/metrics")).text.splitlines()
            return sorted(
                float(it.split()[-1]) // 600 for it in lines if it.startswith("holdfast_outbox_oldest")
            )

        await bus.create_topic("windowless", idempotency_ttl="none")
        await bus.create_topic("strict", idempotency_ttl_ms="1d")
        await bus.set_schema("strict", {"type": "string"})
        async with relaying(bus, tmp_path):
            titles = await eventually(findings, lambda found: any("aside 2" in each for each in found))
            assert [each.split()[-1] for each in titles[:3]] == ["'misspelt'", "'windowless'", "'strict'"]
            assert titles[0].startswith(f"A row of outbox 'holdfast_outbox' in '{tmp_path}/db' has waited 3")
            assert "misspelt" in (await console.get("/")).text
            await eventually(ages, lambda found: found == [1, 2, 3])

            await bus.create_topic("misspelt", idempotency_ttl_ms="1d")
            await bus.change_topic("windowless", idempotency_ttl_ms="1d")
            with db:
                db.execute("DELETE FROM holdfast_outbox WHERE failed IS NOT NULL")
            await eventually(findings, lambda found: not found)
            await eventually(ages, lambda found: found == [0, 0, 0])


@pytest.mark.not_with_secure("has a secure broker of its own")
async def test_a_topic_outside_the_relays_grants_shows_until_it_is_granted(db, tmp_path, monkeypatch):
    monkeypatch.setattr("holdfast.outbox.relay.REPORT_EVERY", 0.05)
    monkeypatch.setattr("holdfast.outbox.relay.REST", 0.2)
    put(db, "parcel", age=600)
    async with secured(tmp_path / "broker") as cluster:

        async def findings():
            found = (await check_up(cluster.admin, limit=5)).findings
            return [each.title for each in found if each.kind == "outbox_late"]

        async with relaying(await cluster.as_("shop", "publish topic:parcels"), tmp_path):
            (title,) = await eventually(findings, bool)
            assert title.endswith("for a topic without a grant")
            await cluster.admin.create_topic("parcel", idempotency_ttl_ms="1d")
            await cluster.allow("shop", "publish topic:parcel")
            await eventually(findings, lambda found: not found)


@pytest.mark.quick
async def test_an_event_time_changes_neither_the_age_nor_the_headers(db, tmp_path):
    for topic, year in (("past", 2001), ("future", 2101)):
        put(db, topic, timestamp=datetime(year, 1, 1, tzinfo=UTC), headers={"mine": "x"})
    assert [0 < each.age < 600 for each in OUTBOX.backlog(db).values()] == [True, True]
    bus = holdfast.connect()
    async with TestBus(bus, patience=60) as test:
        await bus.create_topic("past", idempotency_ttl_ms="1d")
        async with relaying(bus, tmp_path):
            await test.settle()
        (record,) = test.records("past")
        assert (record.timestamp.year, record.headers) == (2001, (("mine", b"x"),))


async def test_the_relays_metric_needs_no_broker_and_survives_a_damaged_row(db, tmp_path, monkeypatch):
    monkeypatch.setattr("holdfast.outbox.relay.REPORT_EVERY", 0.01)
    meter = Mock()
    instruments = metrics.ClientMetrics(meter)
    monkeypatch.setattr("holdfast.outbox.relay.client_metrics", lambda: instruments)
    (observe,) = meter.create_observable_gauge.call_args.args[1]

    async def never_answer(*_, **__):
        await asyncio.Event().wait()

    def hours():
        return [(each.attributes["table"], each.value // 3600) for each in observe(None)]

    put(db, "parcels", age=3600)
    with db:
        db.execute("UPDATE holdfast_outbox SET headers = x'c1'")
    async with relaying(Mock(report_outbox=never_answer), tmp_path):
        await eventually(lambda: hours() == [("holdfast_outbox", 1)])
        with db:
            db.execute("DELETE FROM holdfast_outbox")
        await eventually(lambda: hours() == [("holdfast_outbox", 0)])
    monkeypatch.setattr(metrics, "time", Mock(monotonic=lambda: time.monotonic() + 121))
    assert hours() == []


@pytest.mark.parametrize("age", [-1, float("nan"), float("inf")])
async def test_an_impossible_age_is_refused(client, test, age):
    async with client:
        with pytest.raises(InvalidArgumentError):
            await client.report_outbox("outbox", "a", 0, age=age)

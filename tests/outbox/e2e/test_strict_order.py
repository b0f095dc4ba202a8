"""By default, a key's rows wait behind its row that is set aside, in SQLite and PostgreSQL."""

import asyncio
import inspect
import random
import runpy
import sqlite3
import weakref
from contextlib import asynccontextmanager, closing
from functools import partial

import psycopg
import pytest
from django.utils.functional import SimpleLazyObject

from holdfast import Client, connect
from holdfast.chaos import postgres
from holdfast.client.transport.connection import Connection
from holdfast.outbox import PostgresOutbox, Relay, SqliteOutbox
from holdfast.outbox.requests import Sender
from holdfast.testing import TestBus
from holdfast.v1 import bus_pb2


@pytest.fixture(scope="module")
def server():
    if postgres.find() is None:
        pytest.skip(f"outbox in PostgreSQL: {postgres.MISSING}")
    with postgres.Postgres() as running:
        yield running


class Shop:
    """Holds an outbox whose topics refuse negative numbers."""

    def __init__(self, outbox, open_database, test, bus):
        self.outbox, self.open, self.test, self.bus = outbox, open_database, test, bus

    def do(self, work):
        with closing(self.open()) as db:
            work(db)
            db.commit()

    def put(self, *rows, topic="a"):
        self.do(lambda db: [self.outbox.put(db, topic, str(value), key=key) for key, value in rows])

    def log(self, key, topic="a"):
        return [int(each.value) for each in self.test.records(topic) if each.key == key]

    async def relay(self, **options):
        """Run a new relay until nothing more can be published."""
        async with self.running(**options):
            await self.test.settle()

    @asynccontextmanager
    async def running(self, **options):
        relay = Relay(self.bus, self.outbox, self.open, **options)
        task = asyncio.create_task(relay.run())
        try:
            yield
        finally:
            relay.stop()
            await task


@pytest.fixture(params=["sqlite", "postgres"])
def database(request, tmp_path):
    if request.param == "sqlite":
        return SqliteOutbox(), partial(sqlite3.connect, tmp_path / "db")
    return PostgresOutbox(), partial(psycopg.connect, request.getfixturevalue("server").dsn)


@pytest.fixture
async def shop(database):
    bus = connect()
    async with TestBus(bus, patience=60) as test:
        for topic in "ab":
            await bus.create_topic(topic, idempotency_ttl_ms="1h")
            await bus.set_schema(topic, {"minimum": 0})
        shop = Shop(*database, test, bus)
        shop.do(lambda db: db.execute("DROP TABLE IF EXISTS holdfast_outbox"))
        shop.do(shop.outbox.create)
        yield shop


async def test_only_the_key_of_a_refused_row_waits_even_for_a_new_relay(shop):
    shop.put((b"k", 1), (b"k", -2), (b"k", 3), (b"other", 4), (None, -5), (None, 6))
    await shop.relay()
    shop.put((b"k", 7), (b"other", 8), (None, 9))
    shop.put((b"k", 10), topic="b")
    async with shop.running():
        await shop.test.settle()
        assert [shop.log(key) for key in (b"k", b"other", None)] == [[1], [4, 8], [6, 9]]
        assert shop.log(b"k", "b") == [10]
        shop.do(shop.outbox.resend)
        await shop.test.settle()
        assert shop.log(b"k") == [1], "the row is refused again"
        await shop.bus.delete_schema("a")
        shop.do(shop.outbox.resend)
        await shop.test.settle()
    assert shop.log(b"k") == [1, -2, 3, 7]


async def test_deleting_the_refused_row_frees_its_key(shop):
    shop.put((b"k", -1), (b"k", 2))
    async with shop.running():
        await shop.test.settle()
        assert shop.log(b"k") == []
        shop.do(lambda db: db.execute("DELETE FROM holdfast_outbox WHERE failed IS NOT NULL"))
        await shop.test.settle()
    assert shop.log(b"k") == [2]


async def test_many_waiting_rows_hide_no_other_key(shop):
    shop.put((b"k", -1), *[(b"k", number) for number in range(200)], (b"other", 1))
    await shop.relay(batch=2)
    assert (shop.log(b"k"), shop.log(b"other")) == ([], [1])


@pytest.fixture
def requests(monkeypatch):
    """List the number of records in each request."""
    counts, attempt = [], Connection.attempt

    def count(self, method, request, *rest, **options):
        if isinstance(request, bus_pb2.PublishRequest):
            counts.append(len(request.records))
        return attempt(self, method, request, *rest, **options)

    monkeypatch.setattr(Connection, "attempt", count)
    return counts


async def test_the_rows_of_one_key_share_their_requests(shop, requests):
    shop.put(*[(b"k", number) for number in range(600)], (b"other", 1))
    await shop.relay()
    assert requests == [250, 250, 101]
    assert shop.log(b"k") == list(range(600))


@pytest.mark.parametrize("make_proxy", [weakref.proxy, lambda bus: SimpleLazyObject(lambda: bus)])
async def test_a_proxy_of_the_client_keeps_requests_whole(shop, requests, make_proxy):
    client = shop.bus
    shop.bus = make_proxy(client)
    shop.put((b"k", 1), (b"k", 2), (b"k", 3))
    await shop.relay()
    assert (requests, shop.log(b"k")) == ([3], [1, 2, 3])


async def test_a_patch_that_leads_to_another_client_gets_the_requests(shop, monkeypatch):
    unopened = connect()
    monkeypatch.setattr(unopened, "publish", shop.bus.publish)
    assert Sender(unopened, strict_order=True)._client is shop.bus


async def test_an_instrumented_publish_gets_each_row(shop, requests, monkeypatch):
    publish = shop.bus.publish

    class Instrumented:
        """Passes for the method that it wraps, as a proxy of wrapt does."""

        __class__ = type(publish)

        def __getattr__(self, name):
            return getattr(publish, name)

        def __call__(self, *given, **named):
            return publish(*given, **named)

    monkeypatch.setattr(shop.bus, "publish", Instrumented())
    shop.put((b"k", 1), (b"k", 2))
    await shop.relay()
    assert requests == [1, 1]


async def test_the_halves_of_a_refused_request_take_turns(shop, requests):
    shop.put(*[(b"k", number) for number in (1, 2, 3, 4, 5, -6, 7, 8)])
    await shop.relay()
    assert requests == [8, 4, 4, 2, 1, 1]
    assert shop.log(b"k") == [1, 2, 3, 4, 5]


async def test_a_publisher_of_the_program_gets_one_row_of_a_key_at_a_time(shop, requests, monkeypatch):
    publish = shop.bus.publish

    async def later(*given, **named):
        return await publish(*given, **named)

    monkeypatch.setattr(
        shop.bus, "publish", lambda *given, **named: asyncio.create_task(later(*given, **named))
    )
    shop.put((b"k", 1), (b"k", -2), (b"k", 3), (b"other", 4))
    await shop.relay()
    assert (requests, shop.log(b"k")) == ([2, 1], [1])


async def test_a_patch_that_precedes_the_import_of_the_relay_keeps_strict_order(shop, requests, monkeypatch):
    publish = Client.publish

    async def later(*given, **named):
        return await publish(*given, **named)

    monkeypatch.setattr(
        Client, "publish", lambda *given, **named: asyncio.create_task(later(*given, **named))
    )
    imported_late = runpy.run_path(inspect.getfile(Sender))
    monkeypatch.setattr("holdfast.outbox.relay.Sender", imported_late["Sender"])
    shop.put((b"k", 1), (b"k", -2), (b"k", 3), (b"other", 4))
    await shop.relay()
    assert (requests, shop.log(b"k")) == ([2, 1], [1])


async def test_a_patch_that_follows_the_plan_of_a_request_keeps_strict_order(shop, monkeypatch):
    plan, publish = Sender.plan, shop.bus.publish

    def plan_and_patch(sender, rows):
        planned = list(plan(sender, rows))
        monkeypatch.setattr(shop.bus, "publish", partial(publish))
        return planned

    monkeypatch.setattr(Sender, "plan", plan_and_patch)
    shop.put((b"k", 1), (b"k", -2), (b"k", 3))
    await shop.relay()
    assert shop.log(b"k") == [1]


async def test_without_strict_order_later_rows_pass(shop):
    shop.put((b"k", -1), (b"k", 2))
    await shop.relay(strict_order=False)
    assert shop.log(b"k") == [2]


@pytest.mark.parametrize("seed", range(2))
async def test_each_key_stops_at_its_first_refused_row_and_ends_in_order(shop, seed):
    draw = random.Random(seed)
    rows = [(b"%d" % draw.randrange(6), -n if draw.random() < 0.1 else n) for n in range(1, 60)]
    wanted = {key: [value for its, value in rows if its == key] for key, _ in rows}
    shop.put(*rows)
    await shop.relay(batch=draw.choice([3, 500]))
    for key, values in wanted.items():
        first_refused = next((at for at, value in enumerate(values) if value < 0), None)
        assert shop.log(key) == values[:first_refused]
    await shop.bus.delete_schema("a")
    shop.do(shop.outbox.resend)
    await shop.relay()
    assert {key: shop.log(key) for key in wanted} == wanted


def test_a_backlog_is_not_read_whole_for_each_batch(server):
    outbox = PostgresOutbox(table="backlog")
    read = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = 'backlog'"

    class Uncommitted(psycopg.Connection):
        def commit(self):
            """Keep the transaction's statistics."""

    with Uncommitted.connect(server.dsn) as db:
        outbox.create(db)
        db.execute(
            "INSERT INTO backlog (token, topic, rkey, body, headers, created_us) "
            r"SELECT 'x', 't', 'k', 'x', '\x90', number FROM generate_series(1, 20000) AS number"
        )
        assert len(outbox.take(db, 100, [], strict_order=True)) == 100
        assert db.execute(read).fetchone()[0] < 1_000

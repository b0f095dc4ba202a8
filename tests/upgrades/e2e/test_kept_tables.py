"""Outboxes and inboxes of every released layout keep working; ``scripts/keep_tables.py`` dumped them.

| release | brought |
|---|---|
| 0.1 | the tables of ``create`` |
| 0.6 | the tables that SQLAlchemy declares |
| 0.7 | the time of ``put`` among a row's headers; horizons; a second mark for a redriven record |
| 0.8 | the tables of Django's migration |
| 1.0 | a trace among a row's headers; fractions of seconds in SQLite's marks |
| 1.2 | idempotency keys with a time, kept as release 1.4 writes them |
"""

from __future__ import annotations

import asyncio
import json
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

import holdfast
from holdfast.chaos import postgres
from holdfast.inbox import MarkExpiredError, PostgresInbox, SqliteInbox
from holdfast.outbox import PostgresOutbox, Relay, SqliteOutbox
from holdfast.rpc.settings import make
from tests.support.brokers import ready_broker
from tests.support.waiting import eventually

KEPT = sorted((Path(__file__).parents[2] / "golden" / "tables").glob("*.sql"))
#: The event time of one row, and the time at which offset 0 of the marked records was appended.
TIME_US = 1_700_000_000_000_000
TRACE = ("traceparent", b"00-%032x-%016x-01" % (0xABC, 0xDEF))
MIGRATE = """
import json, sys, django
from django.conf import settings
from django.core.management import call_command

settings.configure(
    INSTALLED_APPS=["holdfast.integrations.django.tables"], DATABASES={"default": json.loads(sys.argv[1])}
)
django.setup()
call_command("migrate", verbosity=0)
"""


class Database:
    """Holds a kept dump in SQLite's file or on PostgreSQL's server at ``address``."""

    def __init__(self, dump: Path, address: str) -> None:
        release, self._maker, kind = dump.stem.split("-")
        self.release = tuple(map(int, release.split(".")))
        self._dump, self._address, self._is_sqlite = dump, address, kind == "sqlite"
        self.outbox = SqliteOutbox() if self._is_sqlite else PostgresOutbox()
        self.inbox = (SqliteInbox if self._is_sqlite else PostgresInbox)("billing", keep=0)

    def connect(self):
        return sqlite3.connect(self._address) if self._is_sqlite else psycopg.connect(self._address)

    def load(self) -> None:
        """Replace all tables with those of the dump."""
        if self._is_sqlite:
            Path(self._address).unlink(missing_ok=True)
        with closing(self.connect()) as connection:
            if self._is_sqlite:
                connection.executescript(self._dump.read_text())
            else:
                connection.execute(
                    f"DROP SCHEMA public CASCADE; CREATE SCHEMA public; {self._dump.read_text()}"
                )
            connection.commit()

    def start_program(self) -> None:
        """Do to the tables what an upgraded program does at its start."""
        if self._maker == "create":
            with closing(self.connect()) as connection:
                self.outbox.create(connection)
                self.inbox.create(connection)
                connection.commit()
        elif self._maker == "django":
            setting = {"ENGINE": "django.db.backends.sqlite3", "NAME": self._address}
            if not self._is_sqlite:
                options = conninfo_to_dict(self._address)
                setting = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "OPTIONS": options}
            subprocess.run([sys.executable, "-c", MIGRATE, json.dumps(setting)], check=True)

    def column(self, query: str) -> list:
        with closing(self.connect()) as connection:
            return [value for (value,) in connection.execute(query).fetchall()]

    async def relay(self, bus: holdfast.Client) -> None:
        """Run a relay until no row waits."""

        async def waiting():
            return self.column("SELECT id FROM holdfast_outbox WHERE failed IS NULL")

        relay = Relay(bus, self.outbox, self.connect)
        running = asyncio.create_task(relay.run())
        try:
            await eventually(waiting, lambda rows: not rows)
        finally:
            relay.stop()
            await running


@pytest.fixture(scope="module")
def server():
    if postgres.find() is None:
        pytest.skip(postgres.MISSING)
    with postgres.Postgres() as running:
        yield running


@pytest.fixture(params=KEPT, ids=lambda path: path.stem)
def database(request, tmp_path):
    is_sqlite = request.param.stem.endswith("sqlite")
    made = Database(
        request.param, str(tmp_path / "db") if is_sqlite else request.getfixturevalue("server").dsn
    )
    made.load()
    made.start_program()
    return made


async def test_the_rows_of_a_kept_outbox_are_relayed_whole_and_once(database, tmp_path):
    rows = [
        (None, b"plain", ()),
        (b"\xfe", b"\x00\xff", (("a", b"1"), ("a", b"\xff"))),
        (b"k", b"dated", (("b", b"2"),)),
        (b"k", b"named", ()),
        (None, b"traced", (("c", b"3"), TRACE) if database.release >= (1, 0) else (("c", b"3"),)),
    ]
    times_us = database.column("SELECT created_us FROM holdfast_outbox WHERE failed IS NULL ORDER BY id")
    assert times_us[2] == TIME_US
    async with (
        ready_broker(make(listen="127.0.0.1:0", data_dir=tmp_path / "data")) as broker,
        holdfast.connect(broker.client_address) as bus,
    ):
        await bus.create_topic("orders", partitions=1, idempotency_ttl="1h")
        await database.relay(bus)
        # The rows come back, as if the relay had died before it deleted them.
        database.load()
        database.start_program()
        await database.relay(bus)
        await bus.publish("orders", b"named", idempotency_key="order-1")
        stored = [record async for record in bus.replay("orders")]
        assert [(record.key, record.value, record.headers) for record in stored] == rows
        assert [record.timestamp_us for record in stored] == times_us

        with closing(database.connect()) as connection:
            assert database.outbox.resend(connection) == 1
            database.outbox.put(connection, "orders", b"new")
            connection.commit()
        await database.relay(bus)
        assert [record.value async for record in bus.replay("orders")][len(rows) :] == [b"set aside", b"new"]
        assert database.column("SELECT id FROM holdfast_outbox") == []


def record(offset: int, *, copy_of: int | None = None) -> holdfast.Record:
    headers = ()
    if copy_of is not None:
        origin = {"topic": "orders", "partition": 0, "offset": copy_of, "append-us": TIME_US + copy_of}
        headers = tuple((f"holdfast-redrive-{name}", str(value).encode()) for name, value in origin.items())
    return holdfast.Record("orders", 0, offset, None, b"", TIME_US, TIME_US + offset, headers)


def test_the_records_that_a_kept_inbox_has_marked_are_not_handled_again(database):
    """The release has handled offsets 0 to 4 and a copy of 5, and has pruned the marks of 0 and 1."""
    inbox = database.inbox
    with closing(database.connect()) as connection:
        handled = [*map(record, (2, 3, 4, 5)), record(7, copy_of=5), record(8, copy_of=2)]
        assert [inbox.begin(connection, each) for each in handled] == [False] * len(handled)
        assert [inbox.begin(connection, record(6)) for _ in range(2)] == [True, False]
        if database.release >= (0, 7):
            with pytest.raises(MarkExpiredError):
                inbox.begin(connection, record(1))
        connection.commit()

        # Today's pruning leaves a horizon, which also covers what a release has pruned without one.
        assert inbox.prune(connection, {("orders", 0): 4}) == 2
        for offset in range(4):
            with pytest.raises(MarkExpiredError):
                inbox.begin(connection, record(offset))
        assert not inbox.begin(connection, record(4))

"""The relay with a synchronous client, on a real broker."""

import asyncio
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import holdfast
from holdfast.errors import ClosedError, InvalidArgumentError
from holdfast.outbox import Relay, SqliteOutbox
from holdfast.testing import embedded_sync
from tests.support.waiting import eventually_sync

VALUES = [b"%d" % number for number in range(20)]
both_ways = pytest.mark.parametrize(
    "run", [Relay.run_sync, lambda relay: asyncio.run(relay.run())], ids=["run_sync", "run"]
)


def relay_with_rows(bus, path, poll):
    bus.create_topic("orders", partitions=1, idempotency_ttl_ms="1h")
    outbox = SqliteOutbox()
    with closing(sqlite3.connect(path)) as database, database:
        outbox.create(database)
        for value in VALUES:
            outbox.put(database, "orders", value)
    return Relay(bus, outbox, lambda: sqlite3.connect(path), poll=poll)


@both_ways
def test_the_relay_publishes_until_another_thread_stops_it(tmp_path, run):
    with ThreadPoolExecutor(1) as threads, embedded_sync() as bus:
        relay = relay_with_rows(bus, tmp_path / "db", poll=30)
        running = threads.submit(run, relay)
        eventually_sync(lambda: relay.published == len(VALUES))
        relay.stop()
        running.result(timeout=20)
        assert [record.value for record in bus.replay("orders")] == VALUES
    with closing(sqlite3.connect(tmp_path / "db")) as database:
        assert database.execute("SELECT * FROM holdfast_outbox").fetchall() == []


@both_ways
def test_closing_the_client_ends_the_relay_with_an_error(tmp_path, run):
    with ThreadPoolExecutor(1) as threads:
        with embedded_sync() as bus:
            relay = relay_with_rows(bus, tmp_path / "db", poll=0.01)
            running = threads.submit(run, relay)
            eventually_sync(lambda: relay.published == len(VALUES))
        with pytest.raises(ClosedError):
            running.result(timeout=20)
    with pytest.raises(ClosedError):
        run(relay)


def test_run_sync_refuses_an_asynchronous_client():
    with pytest.raises(InvalidArgumentError, match=r"await relay\.run"):
        Relay(holdfast.connect(), SqliteOutbox(), lambda: None).run_sync()

"""A commit in another process wakes a worker's relay, and no fault of that signal does any harm."""

import asyncio
import gc
import logging
import os
import shutil
import subprocess
import sys
from contextlib import asynccontextmanager, closing
from importlib.util import find_spec
from unittest.mock import Mock

import psycopg
import pytest
import sqlalchemy as sa
from psycopg_pool import ConnectionPool
from sqlalchemy.orm import sessionmaker

from holdfast.chaos.postgres import Postgres
from holdfast.chaos.security import Security
from holdfast.database import sockets
from holdfast.integrations.sqlalchemy import Database
from holdfast.integrations.sqlalchemy.engines import in_transaction, off_loop
from holdfast.outbox import Relay, SqlAlchemyOutbox, pace
from holdfast.outbox.listener import Listener
from tests.database.conftest import POSTGRES_DRIVERS
from tests.database.site import Site, relayed
from tests.support.database_proxy import SHORT_LIMITS, DatabaseProxy
from tests.support.publishers import Accepting
from tests.support.waiting import eventually

with_each_driver = pytest.mark.parametrize("driver", [*POSTGRES_DRIVERS, *filter(find_spec, ["pg8000"])])
with_psycopg = pytest.mark.parametrize("driver", ["psycopg"])
#: These are the sessions of a site's engine, and those among them that do not have the relay's lock.
SESSIONS = "FROM pg_stat_activity WHERE client_port > 0"
OTHERS = f"{SESSIONS} AND pid NOT IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory')"
END_OTHERS = f"SELECT pg_terminate_backend(pid) {OTHERS}"
CHANNEL = "SELECT 'holdfast_' || CAST(CAST('holdfast_outbox' AS regclass) AS oid)"


@pytest.fixture(autouse=True)
def as_if_elsewhere(monkeypatch):
    """Keep a commit from waking the relay within the process."""
    monkeypatch.setattr("holdfast.outbox.sqlalchemy.has_relays", lambda: False)
    monkeypatch.setattr("holdfast.outbox.listener._SHORTEST_RETRY", 0.01)


@pytest.fixture
def no_polling(monkeypatch):
    """Make the pauses of a relay with a listener endless."""
    usual = pace.Pace.pause.fget
    monkeypatch.setattr(pace.Pace, "pause", property(lambda it: 3600 if it.has_listener else usual(it)))


def site_at(server, driver, *, user="holdfast", port=None, **options):
    port = port or sa.make_url(server.url).query["port"]
    return Site(f"postgresql+{driver}://{user}@127.0.0.1:{port}/postgres", direct=server.url, **options)


@pytest.fixture
async def site(postgres, driver):
    made = site_at(postgres, driver, poolclass=sa.NullPool)
    # An earlier test may have left a connection to the garbage collector.
    await eventually(lambda: not made.rows(f"SELECT pg_terminate_backend(pid) {SESSIONS}"))
    yield made
    made.plain.dispose()


@asynccontextmanager
async def serving(site):
    try:
        async with site.database._serving(Accepting(), [], relays=True, stop=Mock()):
            yield
    finally:
        site.plain.dispose()


def is_listening():
    return any(each.has_listener for each in pace._listening)


async def wakes(site):
    await eventually(is_listening)
    for put in (site.database.put, site.database.put_many):
        await in_transaction(site.engine, lambda connection, put=put: put(connection, "out", ["a", "b"]))
        await eventually(lambda: not site.rows("SELECT id FROM holdfast_outbox"))


def signals_of(server, site, commit):
    """Return how many signals a function sends."""
    with psycopg.connect(server.dsn, autocommit=True) as listener:
        (channel,) = site.rows(CHANNEL)
        listener.execute(f"LISTEN {channel}")
        commit()
        listener.execute(f"NOTIFY {channel}, 'end'")
        return [each.payload for each in listener.notifies(timeout=0)].index("end")


@with_each_driver
async def test_a_commit_wakes_the_relay_also_after_its_listener_was_lost(site, no_polling, caplog):
    gc.collect()
    caplog.clear()
    async with serving(site):
        await wakes(site)
        await eventually(lambda: len(site.rows(f"SELECT pid {OTHERS}")) == 1)
        with caplog.at_level(logging.INFO, "holdfast.outbox.relay"):
            site.rows(END_OTHERS)
            await eventually(lambda: "listens for commits is lost" in caplog.text)
        await wakes(site)
    await eventually(lambda: not site.rows(f"SELECT pid {SESSIONS}"))
    gc.collect()  # SQLAlchemy logs a connection that was not returned when it is collected.
    assert [each.message for each in caplog.records if each.levelno >= logging.WARNING] == []


@pytest.fixture(scope="module")
def with_tls(postgres, tmp_path_factory):
    files = Security(tmp_path_factory.mktemp("tls")).broker_files("n1")
    with Postgres(tcp=True) as server:
        data = server._home / "data"
        for kind, name in (("cert", "server.crt"), ("key", "server.key")):
            shutil.copy(files[kind], data / name)
            shutil.chown(data / name, data.stat().st_uid)
        server._sql("ALTER SYSTEM SET ssl = on")
        server._sql("SELECT pg_reload_conf()")
        server._until("SELECT CAST(current_setting('ssl') AS boolean)")
        yield server


@with_each_driver
async def test_signals_arrive_over_tls(with_tls, driver, no_polling, caplog):
    site = site_at(with_tls, driver, poolclass=sa.NullPool)
    async with serving(site):
        await wakes(site)
        await eventually(lambda: site.rows("SELECT count(*) FROM pg_stat_ssl WHERE ssl") == [2])
    assert "Exception" not in caplog.text


async def test_the_relay_listens_on_the_new_primary(postgres, no_polling):
    with Postgres(tcp=True) as server:
        site = site_at(server, "psycopg_async", poolclass=sa.NullPool)
        server.start_replica()
        async with serving(site):
            await wakes(site)
            (former,) = pace._listening
            server.cut_off_replica()
            await asyncio.to_thread(server.fail_over)
            site.plain.dispose()
            await eventually(lambda: former not in pace._listening)
            await wakes(site)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux limits unanswered packets")
@with_each_driver
async def test_the_relay_listens_again_after_a_silent_failover(postgres, driver, no_polling, monkeypatch):
    monkeypatch.setattr(sockets, "LIMITS", SHORT_LIMITS)
    with closing(DatabaseProxy(int(sa.make_url(postgres.url).query["port"]))) as proxy:
        site = site_at(postgres, driver, port=proxy.port, poolclass=sa.NullPool)
        async with serving(site):
            await wakes(site)
            (former,) = pace._listening
            proxy.lose_machine()
            await eventually(lambda: former not in pace._listening)
            await wakes(site)


@with_psycopg
async def test_a_listener_that_hears_nothing_holds_up_no_row(site, monkeypatch):
    monkeypatch.setattr("holdfast.outbox.rows.Rows._listen", lambda *_: "elsewhere")
    async with serving(site):
        await wakes(site)


@with_psycopg
async def test_the_listener_keeps_no_lock_and_has_only_the_limits_of_tcp(site):
    with site.engine.connect() as connection:
        connection.exec_driver_sql("SET idle_session_timeout = '1h'")
        site.database._listen(connection)
        names = ("idle_session_timeout", "tcp_keepalives_idle")
        assert [connection.exec_driver_sql(f"SHOW {each}").scalar() for each in names] == ["0", "10"]
    async with serving(site):
        await eventually(is_listening)
        await eventually(lambda: len(site.rows(f"SELECT pid {OTHERS}")) == 1)


@with_psycopg
async def test_the_least_privileges_suffice_and_a_refused_listener_stops_nothing(site, postgres, caplog):
    with psycopg.connect(postgres.dsn, autocommit=True) as admin:
        admin.execute("CREATE ROLE writer LOGIN; CREATE ROLE relay LOGIN CONNECTION LIMIT 2")
        limited, writing = (
            site_at(postgres, "psycopg", user="relay"),
            site_at(postgres, "psycopg", user="writer"),
        )
        admin.execute("GRANT SELECT, UPDATE, DELETE ON holdfast_outbox TO relay")
        admin.execute(
            "GRANT INSERT (token, topic, rkey, body, headers, created_us) ON holdfast_outbox TO writer"
        )
        # The relay needs a second connection for a moment, to recognise a pooler.
        usual = Listener.run

        def run_at_the_limit(listener):
            admin.execute("ALTER ROLE relay CONNECTION LIMIT 1")
            return usual(listener)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Listener, "run", run_at_the_limit)
            async with serving(limited):
                await eventually(lambda: "only polls: OperationalError" in caplog.text)
                await relayed(site)
                admin.execute("ALTER ROLE relay CONNECTION LIMIT 2")
                await wakes(writing)
        writing.engine.dispose()
        writing.plain.dispose()


@with_each_driver
async def test_the_listener_leaves_a_pool_of_one_connection_to_the_handlers(postgres, driver, no_polling):
    site = site_at(postgres, driver, pool_size=1, max_overflow=0)
    async with serving(site):
        await wakes(site)
        assert site.engine.pool.checkedout() == 0


@pytest.fixture
def gave_up(monkeypatch):
    """Return an event that is set once a listener has found that it can never listen."""
    ended, usual = asyncio.Event(), Listener.run

    async def run(listener):
        await usual(listener)
        ended.set()

    monkeypatch.setattr(Listener, "run", run)
    return ended


@with_psycopg
async def test_the_relay_polls_on_an_event_loop_that_watches_no_sockets(site, gave_up, monkeypatch):
    monkeypatch.setattr(asyncio.get_running_loop(), "add_reader", Mock(side_effect=NotImplementedError))
    async with serving(site):
        await eventually(gave_up.is_set)
        await eventually(lambda: not site.rows(f"SELECT pid {OTHERS}"))
        await relayed(site)
        assert not is_listening()


async def test_the_listener_keeps_no_connection_of_a_pool_behind_the_engine(postgres, gave_up):
    with ConnectionPool(postgres.dsn, min_size=2, close_returns=True) as pool:
        site = site_at(postgres, "psycopg", creator=pool.getconn, poolclass=sa.NullPool)
        async with serving(site):
            await eventually(gave_up.is_set)
            await off_loop(site.engine, lambda engine: engine.connect().close())
            await relayed(site)


@with_psycopg
def test_only_one_writer_at_a_time_signals_and_only_at_its_commit(site, postgres):
    def write(*, first_commits):
        with site.engine.connect() as first, site.engine.connect() as second:
            for connection in (first, second, first):
                site.database.put(connection, "out", "a")
                site.database.put_many(connection, "out", ["a", "b"])
            second.commit()
            first.commit() if first_commits else first.rollback()

    assert signals_of(postgres, site, lambda: write(first_commits=True)) == 1
    assert signals_of(postgres, site, lambda: write(first_commits=False)) == 0
    assert site.rows("SELECT topic FROM holdfast_outbox") == ["out"] * 12


@with_psycopg
def test_writers_do_not_fill_a_queue_that_a_listener_holds_up(site, postgres):
    def write():
        with site.engine.begin() as connection:
            site.database.put(connection, "out", "a")

    with psycopg.connect(postgres.dsn, autocommit=True) as stuck, stuck.cursor() as cursor:
        cursor.execute("LISTEN other")
        with stuck.transaction():  # A session takes no notifications during a transaction.
            # Each notification fills a page, and the queue has about a million.
            notify = "pg_notify('other', n || repeat('a', 7900))"
            postgres._sql(f"SELECT count({notify}) FROM generate_series(1, 11000) AS n")
            assert signals_of(postgres, site, write) == 0
            cursor.execute("UNLISTEN other")
    assert site.rows("SELECT topic FROM holdfast_outbox") == ["out"]


@with_psycopg
async def test_the_switch_and_the_plain_classes_neither_signal_nor_listen(site, postgres, monkeypatch):
    monkeypatch.setattr("holdfast.outbox.relay.Listener", made := Mock())
    async with Relay(Accepting(), site.database, site.engine.connect)._running(Mock()):
        await relayed(site)
    site.database = Database(sessionmaker(site.engine), sa.MetaData(), notify=False)

    def write():
        with site.engine.begin() as connection:
            for outbox in (site.database, SqlAlchemyOutbox()):
                outbox.put(connection, "out", "a")
                outbox.put_many(connection, "out", ["a"])

    assert signals_of(postgres, site, write) == 0
    async with serving(site):
        await relayed(site)
    assert not made.called


async def test_a_server_with_prepared_transactions_gets_no_signals(postgres):
    with Postgres(tcp=True) as server:
        server._sql("ALTER SYSTEM SET max_prepared_transactions = 2")
        server.kill()
        server.start()
        site = site_at(server, "psycopg", poolclass=sa.NullPool)
        with sessionmaker(site.engine, twophase=True).begin() as db:
            site.database.put(db, "out", "a")
        assert site.rows("SELECT topic FROM holdfast_outbox") == ["out"]
        with site.plain.connect() as connection:
            assert site.database._listen(connection) is None
        site.plain.dispose()


@pytest.mark.parametrize("driver", ["psycopg", *filter(find_spec, ["psycopg2"])])
def test_django_signals_and_listens_unless_that_is_switched_off(postgres, driver):
    with psycopg.connect(postgres.dsn, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE signals_{driver}")
    port = sa.make_url(postgres.url).query["port"]
    command = [sys.executable, "-m", "tests.database.django_signals", port, driver]
    done = subprocess.run(
        command,
        env=os.environ | {"DJANGO_ALLOW_ASYNC_UNSAFE": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")

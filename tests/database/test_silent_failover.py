"""The relay and the pruning outlive a database whose connections fall silent."""

import asyncio
import os
import re
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, closing
from pathlib import Path
from unittest.mock import Mock

import psycopg
import pytest
import sqlalchemy as sa
from psycopg_pool import ConnectionPool

from holdfast.database import sockets
from holdfast.integrations.sqlalchemy import relaying
from holdfast.integrations.sqlalchemy.engines import off_loop
from holdfast.outbox import DatabaseError, PostgresOutbox, Relay, SqlAlchemyOutbox
from holdfast.outbox.link import _CLOSE_SECONDS
from tests.database.conftest import POSTGRES_DRIVERS
from tests.database.site import Site, prune, relayed
from tests.support.database_proxy import SHORT_LIMITS, DatabaseProxy
from tests.support.publishers import Accepting
from tests.support.waiting import eventually

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux limits unanswered packets")
on_postgres = pytest.mark.parametrize("driver", POSTGRES_DRIVERS)
in_task_and_thread = pytest.mark.parametrize("driver", ["psycopg_async", "psycopg"])


@pytest.fixture(autouse=True)
def short_limits(monkeypatch):
    monkeypatch.setattr(sockets, "LIMITS", SHORT_LIMITS)
    monkeypatch.setattr("holdfast.outbox.link._ATTEMPT_PAUSES", (0.2,) * 20)
    monkeypatch.setattr("holdfast.outbox.link._CLOSE_SECONDS", 0.5)
    monkeypatch.setattr("holdfast.integrations.sqlalchemy.worker._DISPOSE_SECONDS", 0.1)


@pytest.fixture
def proxy(postgres):
    with closing(DatabaseProxy(int(sa.make_url(postgres.url).query["port"]))) as proxy:
        yield proxy


@pytest.fixture
def pre_ping():
    return True


@pytest.fixture
async def site(url, proxy, driver, pre_ping):
    """Return a site whose engine goes through the proxy, and whose pool is full of idle connections."""
    address = f"postgresql+{driver}://holdfast@127.0.0.1:{proxy.port}/postgres"
    site = Site(address, direct=url, pool_pre_ping=pre_ping, pool_size=6)

    def fill(engine):
        with ExitStack() as stack:
            for _ in range(6):
                stack.enter_context(engine.connect())

    await off_loop(site.engine, fill)
    yield site
    proxy.close()  # asyncpg would wait for the server of each idle connection.
    await off_loop(site.engine, lambda engine: engine.dispose())
    site.plain.dispose()


def serving(site):
    return site.database._serving(Accepting(), [], relays=True, stop=Mock())


@on_postgres
async def test_a_workers_relay_resumes(site, proxy, monkeypatch):
    # With asyncpg, SQLAlchemy needs 2 s to drop the listener's silent connection. The real limit allows that.
    monkeypatch.setattr("holdfast.outbox.link._CLOSE_SECONDS", _CLOSE_SECONDS)
    async with serving(site):
        await relayed(site)
        proxy.lose_machine()
        await relayed(site)


@on_postgres
async def test_a_plain_relay_resumes(site, proxy):
    async with Relay(Accepting(), SqlAlchemyOutbox(), site.engine.connect)._running(Mock()):
        await relayed(site)
        proxy.lose_machine()
        await relayed(site)


@pytest.mark.parametrize("driver", ["psycopg"])
async def test_a_relay_of_psycopg_resumes(site, proxy):
    dsn = f"host=127.0.0.1 port={proxy.port} user=holdfast dbname=postgres"
    async with Relay(Accepting(), PostgresOutbox(), lambda: psycopg.connect(dsn))._running(Mock()):
        await relayed(site)
        proxy.lose_machine()
        await relayed(site)


@pytest.mark.parametrize("driver", ["psycopg"])
async def test_a_relay_resumes_with_a_full_pool_of_psycopg(site, proxy):
    dsn = f"host=127.0.0.1 port={proxy.port} user=holdfast dbname=postgres"
    with ConnectionPool(dsn, min_size=6, check=ConnectionPool.check_connection) as pool:
        pool.wait()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("holdfast.outbox.link._ATTEMPT_PAUSES", (60,))  # No second attempt can help.
            async with Relay(Accepting(), PostgresOutbox(), pool.getconn)._running(Mock()):
                await relayed(site)
                proxy.lose_machine()
                await relayed(site)


@in_task_and_thread
@pytest.mark.parametrize("pre_ping", [True, False])
async def test_a_plain_relay_passes_the_dead_connections_of_a_pool(site, proxy, monkeypatch):
    monkeypatch.setattr(sockets, "LIMITS", {})  # Only further attempts can help now.
    proxy.hang()
    async with Relay(Accepting(), SqlAlchemyOutbox(), site.engine.connect)._running(Mock()):
        await relayed(site)
        proxy.close()  # The hanging attempts end, and return their places in the pool.
    await eventually(lambda: site.engine.pool.checkedout() == 0)


@on_postgres
async def test_pruning_needs_no_connection_of_the_pool_and_leaves_none(site, proxy):
    with site.plain.begin() as connection:
        connection.exec_driver_sql("INSERT INTO holdfast_inbox VALUES ('g', 'in', 0, 1, 1, '2001-01-01')")
    assert site.marks() == ["g"]
    proxy.lose_machine()
    async with asyncio.timeout(60):
        await prune(site)
    assert site.marks() == []
    assert site.engine.pool.checkedin() == 6
    await eventually(lambda: not site.rows("SELECT pid FROM pg_stat_activity WHERE client_port > 0"))


@on_postgres
async def test_pruning_fails_if_the_machine_vanishes_during_its_statement(site, proxy):
    with site.plain.begin() as other:
        other.exec_driver_sql("LOCK holdfast_inbox")
        pruning = asyncio.create_task(prune(site))
        await eventually(lambda: site.rows("SELECT pid FROM pg_locks WHERE NOT granted"))
        proxy.lose_machine()
        await asyncio.wait([pruning], timeout=60)
    assert isinstance(pruning.exception(), sa.exc.DBAPIError | OSError)


@on_postgres
async def test_a_connection_returns_to_its_pool_with_its_former_options(site):
    def options(connection):
        driver = connection.connection.driver_connection
        with socket.socket(fileno=socket.dup(sockets.descriptor_of(driver))) as end:
            found = [end.getsockopt(socket.IPPROTO_TCP, getattr(socket, name)) for name in SHORT_LIMITS]
            found.append(end.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE))
        query = "SELECT pg_backend_pid(), current_setting('idle_in_transaction_session_timeout')"
        return *found, *connection.exec_driver_sql(query).one()

    def of_pool(engine, statement="SELECT 1"):
        with ExitStack() as stack:
            connections = [stack.enter_context(engine.begin()) for _ in range(6)]
            for each in connections:
                each.exec_driver_sql(statement)
            return set(map(options, connections))

    own = "SET idle_in_transaction_session_timeout = '7min'"
    before = await off_loop(site.engine, lambda engine: of_pool(engine, own))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("holdfast.outbox.link._ATTEMPT_PAUSES", (60,))
        patch.setattr("holdfast.outbox.link._CLOSE_SECONDS", 60)
        async with Relay(Accepting(), SqlAlchemyOutbox(), site.engine.connect)._running(Mock()):
            await relayed(site)
    assert await off_loop(site.engine, of_pool) == before


@in_task_and_thread
async def test_a_relay_that_hangs_behind_a_proxy_says_so_and_can_stop(site, proxy, monkeypatch, caplog):
    metrics = Mock()
    monkeypatch.setattr("holdfast.client.telemetry.long_waits.REPORT_SECONDS", 0.1)
    monkeypatch.setattr("holdfast.client.telemetry.long_waits.client_metrics", lambda: metrics)
    monkeypatch.setattr("holdfast.outbox.relay.client_metrics", lambda: metrics)
    monkeypatch.setattr("holdfast.outbox.relay._LAST_SECONDS", 0)
    async with asyncio.timeout(60), serving(site):
        await relayed(site)
        proxy.hang()
        caplog.clear()
        await eventually(lambda: "the database has not answered for 0.5 s" in caplog.text)
    metrics.waited_for_database.assert_called_with({"operation": "relay", "table": "holdfast_outbox"})
    assert metrics.outbox_unread.called
    await eventually(lambda: "holdfast-relay" not in [each.name for each in threading.enumerate()])


@on_postgres
async def test_a_worker_without_a_relay_says_that_its_look_hangs_and_can_stop(
    site, proxy, monkeypatch, caplog
):
    monkeypatch.setattr("holdfast.client.telemetry.long_waits.REPORT_SECONDS", 0.1)
    monkeypatch.setattr(relaying, "_LOOK_SECONDS", 0)
    proxy.hang()
    async with asyncio.timeout(30), relaying.watching(site.engine, "holdfast_outbox"):
        await eventually(lambda: "has not answered a look for waiting rows for 0.2 s" in caplog.text)


@pytest.mark.parametrize("driver", ["psycopg"])
def test_a_lost_connection_is_not_replaced_with_one_that_lacks_the_lock(site):
    with site.plain.connect() as connection:
        assert site.database.lock(connection)
        connection.invalidate()
        connection.rollback()  # The relay does this after a failed look into other schemas.
        with pytest.raises(DatabaseError, match="the connection is lost"):
            site.database.take(connection, 1, ())


@pytest.mark.parametrize("name", ["without_pool", "plain_pool", "custom_pool"])
def test_djangos_relay_and_pruning_resume(postgres, name):
    with psycopg.connect(postgres.dsn, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}")
    port = sa.make_url(postgres.url).query["port"]
    command = [sys.executable, "-m", "tests.database.django_failover", port, name]
    variables = os.environ | {"DJANGO_ALLOW_ASYNC_UNSAFE": "1"}
    assert subprocess.check_output(command, env=variables, text=True, timeout=100) == "0\n"


@pytest.mark.parametrize("driver", ["psycopg"])
async def test_the_tutorials_limits_end_a_query_of_the_program(site, proxy):
    pages = ("start/first-service", "start/django", "operate/database-failover")
    texts = [(Path(__file__).parents[2] / f"docs/{page}.md").read_text() for page in pages]
    [limits] = {
        tuple(re.findall(r'"(connect_timeout|tcp_user\w+|keepalives\w+)": (\w+)', text)) for text in texts
    }
    shortened = {name: int(value) // 10 or 1 for name, value in limits}
    engine = sa.create_engine(site.engine.url, connect_args=shortened)
    with engine.connect() as connection:
        proxy.lose_machine()
        with pytest.raises(sa.exc.OperationalError):
            connection.exec_driver_sql("SELECT 1")
    assert len(limits) == 4

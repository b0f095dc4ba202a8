"""A worker leaves a former primary, to which the database's address has led for a while."""

import re
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest.mock import Mock

import psycopg
import pytest
import sqlalchemy as sa
from psycopg_pool import ConnectionPool

import holdfast
from holdfast.chaos.postgres import MISSING, Postgres, find
from holdfast.integrations.sqlalchemy.engines import off_loop
from holdfast.outbox import PostgresOutbox, Relay, SqlAlchemyOutbox
from tests.database.conftest import POSTGRES_DRIVERS
from tests.database.site import Effect, Site, relayed
from tests.support.publishers import Accepting
from tests.support.waiting import eventually

DOCS = Path(__file__).parents[2] / "docs"
POOL_SIZE = 6
with_each_driver = pytest.mark.parametrize("driver", [*POSTGRES_DRIVERS, *filter(find_spec, ["pg8000"])])
with_psycopg = pytest.mark.parametrize("driver", ["psycopg"])


@pytest.fixture(scope="module")
def servers():
    if find() is None:
        pytest.skip(MISSING)
    with Postgres() as former:
        former.start_replica()
        yield SimpleNamespace(former=former, primary=former.switch_over())


@pytest.fixture
def fenced(servers):
    """Return a third server with the site's tables, which follows no primary."""
    with Postgres() as server:
        Site(server.url).plain.dispose()
        yield server


async def fence(server):
    with psycopg.connect(server.dsn, autocommit=True) as admin:
        admin.execute("ALTER SYSTEM SET default_transaction_read_only = on")
        admin.execute("SELECT pg_reload_conf()")
        await eventually(lambda: admin.execute("SHOW transaction_read_only").fetchone() == ("on",))


def folder_of(server):
    return sa.make_url(server.url).query["host"]


@pytest.fixture
def address(servers):
    """Return a link to the folder of the former primary's socket, which stands in for a name in DNS."""
    with TemporaryDirectory(dir="/tmp") as folder:  # The path of a socket must be short.
        link = Path(folder, "db")
        link.symlink_to(folder_of(servers.former))
        yield link


def move(address, server):
    address.unlink()
    address.symlink_to(folder_of(server))


@pytest.fixture
def clock(monkeypatch):
    made = Mock(**{"monotonic.return_value": 0})
    monkeypatch.setattr("holdfast.integrations.sqlalchemy.switchovers.time", made)
    return made.monotonic


@pytest.fixture
async def make_site(servers, address, driver):
    """Return a function that makes a site with a full pool, whose ``opened`` lists later connections."""
    sites = []

    def fill(engine):
        with ExitStack() as stack:
            for _ in range(POOL_SIZE):
                stack.enter_context(engine.connect())
        sa.event.listen(engine, "connect", lambda *_: sites[0].opened.append(1))

    async def make(**options):
        place = f"unix_sock={address}/.s.PGSQL.5432" if driver == "pg8000" else f"host={address}"
        url = f"postgresql+{driver}://holdfast@/postgres?{place}"
        site = Site(url, direct=servers.primary.url, pool_pre_ping=True, pool_size=POOL_SIZE, **options)
        site.opened = []
        sites.append(site)
        await off_loop(site.engine, fill)
        return site

    yield make
    for site in sites:
        await off_loop(site.engine, lambda engine: engine.dispose())
        site.plain.dispose()


def write(db, record):
    db.add(Effect(name=record.value.decode()))


async def deliver(test, values):
    for value in values:
        await test.publish("in", value)
        await test.advance(3)


@with_each_driver
async def test_one_refusal_replaces_the_whole_pool(make_site, servers, address, caplog):
    site = await make_site()
    site.on(write)
    move(address, servers.primary)
    async with site.test_bus() as test:
        await deliver(test, "abcdefg")
        assert sorted(test.attempts("g")) == [1] * 7 + [2]
    assert site.rows() == list("abcdefg")
    assert caplog.text.count("is read-only, as after a switchover") == 1


@with_each_driver
async def test_a_serializable_worker_leaves_the_former_primary(make_site, servers, address):
    site = await make_site(execution_options={"isolation_level": "SERIALIZABLE"})
    site.on(write)
    move(address, servers.primary)
    async with site.test_bus() as test:
        await deliver(test, "ab")
    assert site.rows() == ["a", "b"]


@with_psycopg
async def test_an_unsupported_statement_keeps_the_connections(make_site, servers, address):
    move(address, servers.primary)
    site = await make_site()
    site.on(lambda db, record: db.execute(sa.text("SELECT count(*) FROM pg_class FOR UPDATE")))
    async with site.test_bus() as test:
        await deliver(test, "a")
        assert "FeatureNotSupported" in test.records("dead")[0].header_text("holdfast-dead-errors")
    assert site.opened == []


@with_psycopg
async def test_a_worker_reconnects_calmly_while_the_address_stays(make_site, servers, address, clock):
    site = await make_site()
    site.on(write, retry=holdfast.Retry(attempts=100, initial=0.1, maximum=0.1))
    async with site.test_bus() as test:
        await deliver(test, "a")
        assert len(test.attempts("g")) > 3 * POOL_SIZE
        assert len(site.opened) == POOL_SIZE
        move(address, servers.primary)
        clock.return_value = 1
        await test.advance(1)
    assert site.rows() == ["a"]


@with_psycopg
async def test_a_worker_leaves_a_server_that_turns_read_only_on_open_connections(
    make_site, servers, address, fenced
):
    move(address, fenced)
    site = await make_site()
    site.on(write)
    await fence(fenced)
    move(address, servers.primary)
    async with site.test_bus() as test:
        await deliver(test, "ab")
    assert site.rows() == ["a", "b"]


@with_each_driver
async def test_a_programs_own_read_only_transaction_keeps_its_connections(make_site, servers, address):
    def write_in_vain(db, record):
        db.execute(sa.text("SET TRANSACTION READ ONLY"))
        write(db, record)

    move(address, servers.primary)
    site = await make_site()
    site.on(write_in_vain)
    async with site.test_bus() as test:
        await deliver(test, "abc")
        errors = [each.header_text("holdfast-dead-errors") for each in test.records("dead")]
    assert ["read-only transaction" in each for each in errors] == [True] * 3
    assert site.opened == []


@with_psycopg
@pytest.mark.parametrize("statement", ["SELECT 1", "SET default_transaction_read_only = on"])
async def test_a_programs_own_read_only_connections_stay(make_site, servers, address, statement):
    move(address, servers.primary)
    is_set = statement.startswith("SET")
    site = await make_site(connect_args={"options": "" if is_set else "-c default_transaction_read_only=on"})
    for _ in range(POOL_SIZE):
        with site.engine.begin() as connection:
            connection.exec_driver_sql(statement)
    site.on(write)
    async with site.test_bus() as test:
        await deliver(test, "ab")
        assert len(test.records("dead")) == 2
    assert site.opened == []


@pytest.mark.parametrize("driver", ["psycopg_async", "psycopg"])
async def test_a_plain_relay_does_not_get_the_same_connections_again(make_site, servers, address):
    site = await make_site()
    move(address, servers.primary)
    async with Relay(Accepting(), SqlAlchemyOutbox(), site.engine.connect, poll=0.001)._running(Mock()):
        await relayed(site)


@with_psycopg
async def test_a_plain_relay_leaves_a_pool_that_takes_closed_connections_back(make_site, servers, address):
    site = await make_site()
    with ConnectionPool(f"host={address} user=holdfast dbname=postgres", close_returns=True) as pool:
        pool.wait()
        move(address, servers.primary)
        async with Relay(Accepting(), PostgresOutbox(), pool.getconn, poll=0.001)._running(Mock()):
            await relayed(site)


@with_psycopg
async def test_an_idle_relay_leaves_a_former_primary_that_gets_no_more_rows(
    make_site, servers, address, fenced, monkeypatch, caplog
):
    monkeypatch.setattr("holdfast.outbox.relay.REPORT_EVERY", 0)
    move(address, fenced)
    site = await make_site()
    async with Relay(Accepting(), SqlAlchemyOutbox(), site.engine.connect, poll=0.001)._running(Mock()):
        with psycopg.connect(fenced.dsn, autocommit=True) as admin:
            await eventually(
                lambda: admin.execute("SELECT FROM pg_locks WHERE locktype = 'advisory'").rowcount
            )
        move(address, servers.primary)
        await fence(fenced)
        await relayed(site)
    assert "the server is read-only" in caplog.text


@with_psycopg
async def test_a_relay_stays_behind_a_proxy_that_sends_reads_to_a_replica(make_site, servers):
    class Balanced(psycopg.Cursor):
        """Routes as Pgpool-II does, which keeps writes, locks and the system's catalogs on the primary."""

        def execute(self, query, *rest, **options):
            is_read = query.lstrip().startswith("SELECT") and "pg_" not in query
            return (replica.execute if is_read else super().execute)(query, *rest, **options)

    site = await make_site()
    connect = partial(psycopg.connect, servers.primary.dsn, cursor_factory=Balanced)
    with psycopg.connect(servers.former.dsn, autocommit=True) as replica:
        async with Relay(Accepting(), PostgresOutbox(), connect, poll=0.001)._running(Mock()):
            await relayed(site)


@pytest.mark.parametrize("driver", POSTGRES_DRIVERS)
async def test_the_manuals_settings_refuse_the_former_primary(make_site, servers, address, driver):
    page = (DOCS / "operate/database-failover.md").read_text()
    settings = eval(re.search(rf"\| {re.match('psycopg|asyncpg', driver)[0]}.*`(\{{.*\}})`", page)[1])
    with pytest.raises(Exception, match=r"read-only|target attribute"):
        await make_site(connect_args=settings)
    move(address, servers.primary)
    await make_site(connect_args=settings)


@pytest.mark.parametrize("page", ["start/first-service", "start/django"])
def test_the_tutorials_ask_for_the_primary(page):
    assert '"target_session_attrs": "read-write"' in (DOCS / f"{page}.md").read_text()


@pytest.mark.parametrize(
    "kind", ["persistent", "pool", "pool_without_drain", *filter(find_spec, ["psycopg2"])]
)
def test_djangos_worker_leaves_the_former_primary(servers, address, kind):
    with psycopg.connect(servers.primary.dsn, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {kind}")
    arguments = [kind, address, folder_of(servers.primary)]
    subprocess.run(
        [sys.executable, "-m", "tests.database.django_switchover", *arguments], check=True, timeout=100
    )


DJANGO_CALL = """
from django.conf import settings
from django.db import connection
from holdfast.integrations.django.project import fresh_connections

settings.configure(DATABASES={{"default": {{"ENGINE": "django.db.backends.postgresql"}}, **{others}}})
with fresh_connections():
    {statement}
"""


def call_in_django(statement, **others):
    program = DJANGO_CALL.format(statement=statement, others=others)
    subprocess.run([sys.executable, "-c", program], check=True, timeout=100)


def test_djangos_worker_needs_no_driver_for_a_database_that_it_does_not_use():
    call_in_django("assert connection.execute_wrappers", legacy={"ENGINE": "not_installed"})


def test_a_handler_may_remove_all_of_djangos_execute_wrappers():
    call_in_django("connection.execute_wrappers.clear()")

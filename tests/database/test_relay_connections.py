"""A relay connects as its program would, and leaves the program's pool whole."""

import asyncio
import threading
from contextlib import ExitStack
from unittest.mock import Mock

import psycopg
import pytest
import sqlalchemy as sa
from psycopg_pool import ConnectionPool

from holdfast.integrations.sqlalchemy.engines import connector
from holdfast.outbox import PostgresOutbox, Relay, SqlAlchemyOutbox, SqliteOutbox
from holdfast.outbox.link import Connector
from tests.database.site import prune, relayed
from tests.support.known_faults import KNOWN_FAULT
from tests.support.publishers import Accepting
from tests.support.waiting import eventually

with_psycopg = pytest.mark.parametrize("driver", ["psycopg"])
in_task_and_thread = pytest.mark.parametrize("driver", ["psycopg_async", "psycopg"])
LOCK_HOLDERS = "FROM pg_locks WHERE locktype = 'advisory'"


@pytest.fixture(params=[{}, {"close_returns": True}], ids=["defaults", "close_returns"])
def pool(postgres, request):
    with ConnectionPool(postgres.dsn, **request.param) as made:
        yield made


def running(outbox, connect):
    return Relay(Accepting(), outbox, connect, poll=0.01)._running(Mock())


def use(pool, count):
    with ExitStack() as stack:
        for _ in range(count):
            connection = stack.enter_context(pool.connection())
            assert not connection.autocommit
            assert connection.execute("SHOW idle_in_transaction_session_timeout").fetchone() == ("0",)


@with_psycopg
async def test_the_losers_of_a_race_return_to_their_pool(site, pool, monkeypatch):
    monkeypatch.setattr("holdfast.outbox.link._ATTEMPT_PAUSES", (0.01,) * 6)
    taken = [pool.getconn() for _ in range(pool.max_size)]
    async with running(PostgresOutbox(), pool.getconn):
        await eventually(lambda: pool.get_stats()["requests_waiting"] == 6)
        for connection in taken:
            pool.putconn(connection)
        await relayed(site)
        await asyncio.to_thread(use, pool, pool.max_size - 1)
    use(pool, pool.max_size)
    assert site.rows(f"SELECT pid {LOCK_HOLDERS}") == []


@with_psycopg
async def test_a_pool_replaces_the_connection_that_the_relay_has_lost(site, pool):
    async with running(PostgresOutbox(), pool.getconn):
        await relayed(site)
        assert site.rows(f"SELECT pg_terminate_backend(pid) {LOCK_HOLDERS}") == [True]
        await relayed(site)
    use(pool, pool.max_size)


class Proxy:
    def __init__(self, pool):
        self.lender, self.lent = pool, pool.getconn()

    def __getattr__(self, name):
        return getattr(self.lent, name)


class Forwarding(Proxy):
    def close(self):
        self.lent.close()


class Returning(Proxy):
    def close(self):
        self.lender.putconn(self.lent)


class ClosingAndReturning(Proxy):
    def close(self):
        self.lent.close()
        self.lender.putconn(self.lent)


class ForwardingSubclass(psycopg.Connection):
    def close(self):
        super().close()


@pytest.mark.parametrize("is_lost", [True, False])
@pytest.mark.parametrize(
    ("lend", "options"),
    [
        (ConnectionPool.getconn, {}),
        (ConnectionPool.getconn, {"reset": id}),
        (ConnectionPool.getconn, {"connection_class": ForwardingSubclass}),
        (Proxy, {}),
        (Proxy, {"reset": id}),
        (Forwarding, {}),
        (Forwarding, {"reset": id}),
        (ConnectionPool.getconn, {"connection_class": ForwardingSubclass, "reset": id}),
        (Returning, {}),
        (ClosingAndReturning, {}),
    ],
)
async def test_a_pool_gets_each_connection_back_once(postgres, lend, options, is_lost):
    with ConnectionPool(postgres.dsn, min_size=1, **options) as pool:
        pool.putconn = Mock(wraps=pool.putconn)
        connecting = Connector(PostgresOutbox(), lambda: lend(pool), None)
        link = await connecting.open()
        if is_lost:
            with pytest.raises(psycopg.OperationalError):
                link.connection.execute("SELECT pg_terminate_backend(pg_backend_pid())")
        await connecting.discard(link)
        await connecting.close()
        assert pool.putconn.call_count == 1


async def test_a_pool_with_a_reset_gets_an_open_connection_back_once(postgres):
    with ConnectionPool(postgres.dsn, min_size=1, reset=id) as pool:
        pool.putconn = Mock(wraps=pool.putconn)
        connecting = Connector(PostgresOutbox(), lambda: Returning(pool), None)
        await connecting.discard(await connecting.open())
        await connecting.close()
        assert pool.putconn.call_count == 1


@KNOWN_FAULT
async def test_a_pool_with_a_reset_gets_a_closed_connection_back_once(postgres):
    done = threading.Event()
    with ConnectionPool(postgres.dsn, min_size=2, num_workers=1, reset=lambda _: done.wait()) as pool:
        pool.wait()
        # The reset keeps the pool's only thread busy, so the pool always counts the relay's return late.
        pool.putconn(pool.getconn())
        pool.putconn = Mock(wraps=pool.putconn)
        connecting = Connector(PostgresOutbox(), lambda: ClosingAndReturning(pool), None)
        try:
            await connecting.discard(await connecting.open())
            await connecting.close()
        finally:
            done.set()
        assert pool.putconn.call_count == 1


@pytest.mark.parametrize("is_chosen", [True, False])
async def test_a_connection_of_another_kind_of_pool_is_closed(postgres, is_chosen):
    with psycopg.connect(postgres.dsn) as connection:
        pool = Mock(["getconn", "putconn"], **{"getconn.return_value": connection})
        lent = Returning(pool)
        lent._pool = pool
        connecting = Connector(PostgresOutbox(), lambda: lent, None)
        link = await connecting.open()
        link.is_chosen = is_chosen
        await connecting.discard(link)
        await connecting.close()
        pool.putconn.assert_called_once_with(connection)


async def test_another_threads_lost_connection_costs_the_pool_no_place(postgres):
    class Slow(Forwarding):
        def rollback(self):
            """Let the program return a lost connection while the relay is releasing its lock."""
            other.close()
            pool.putconn(other)

    with ConnectionPool(postgres.dsn, min_size=2) as pool:
        other, pool.putconn = pool.getconn(), Mock(wraps=pool.putconn)
        connecting = Connector(PostgresOutbox(), lambda: Slow(pool), None)
        await connecting.discard(await connecting.open())
        await connecting.close()
        assert pool.putconn.call_count == 2


@with_psycopg
async def test_a_program_may_still_return_the_relays_connection_itself(site, postgres):
    with ConnectionPool(postgres.dsn) as pool:
        with pool.connection() as connection:
            async with running(PostgresOutbox(), lambda: connection):
                await relayed(site)
        use(pool, pool.max_size)


async def test_an_attempt_accepts_the_connection_that_another_is_just_returning():
    returned, taken = threading.Event(), threading.Event()
    outbox = Mock(SqliteOutbox(), close=lambda _: (returned.set(), taken.wait()))
    racing = Connector(outbox, Mock(return_value=object()), None)
    racing.discard(await racing.open())
    await eventually(returned.is_set)
    try:
        racing.discard(await racing.open())
    finally:
        taken.set()
        await racing.close()


@pytest.fixture
def refusals(site):
    """Give the engine an expired login, which it renews after a refusal. List the engine of each refusal."""
    engine, refused = getattr(site.engine, "sync_engine", site.engine), []

    @sa.event.listens_for(engine, "do_connect")
    def log_in(_dialect, _entry, _arguments, parameters):
        parameters["user"] = "holdfast" if refused else "expired"

    sa.event.listen(engine, "handle_error", lambda context: refused.append(context.engine))
    return refused


@in_task_and_thread
async def test_the_relay_lets_handle_error_renew_a_login(site, refusals):
    async with running(SqlAlchemyOutbox(), connector(site.engine)):
        await relayed(site)
    assert set(refusals) == {getattr(site.engine, "sync_engine", site.engine)}


@in_task_and_thread
async def test_pruning_lets_handle_error_renew_a_login(site, refusals):
    with pytest.raises(sa.exc.OperationalError, match="expired"):
        await prune(site)
    await prune(site)
    assert len(refusals) == 1

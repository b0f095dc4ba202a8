"""A service on ``once=database`` books each order once, with real workers, brokers and PostgreSQL."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psycopg
import pytest
import sqlalchemy as sa
from psycopg.conninfo import conninfo_to_dict

import holdfast
from holdfast.chaos import released
from holdfast.chaos.ports import free_ports
from holdfast.chaos.processes import LocalCluster
from holdfast.inbox import PostgresInbox
from holdfast.outbox import PostgresOutbox
from tests.support.shell import environment
from tests.support.waiting import eventually_sync

pytestmark = [pytest.mark.release, pytest.mark.not_with_secure("it makes its own cluster")]

HERE = Path(__file__).parent
WORKER = ("-m", "holdfast.cli", "run", "shop:bus")


class Shop:
    """Places orders, runs workers, and judges the result."""

    def __init__(self, postgres, cluster, bus, folder):
        self.postgres, self.cluster, self.bus, self.log = postgres, cluster, bus, folder / "log"
        self.orders = 0
        self.log.touch()
        for topic in ("orders", "booked"):
            bus.create_topic(topic, partitions=4, idempotency_ttl="1d")
        with psycopg.connect(postgres.dsn) as db:
            db.execute("DROP TABLE IF EXISTS invoices, holdfast_inbox, holdfast_outbox")
            db.execute("CREATE TABLE invoices (number integer, pid integer)")
            PostgresInbox("ledger").create(db)
            PostgresOutbox().create(db)

    @contextmanager
    def running(self, *arguments, **variables):
        variables = {"DATABASE_URL": self.postgres.url, "SESSIONS": "async"} | variables
        variables = environment(",".join(self.cluster.endpoints)) | variables
        with self.log.open("a") as log:
            options = {"stdout": log, "stderr": log, "start_new_session": True}
            with subprocess.Popen(
                [sys.executable, *arguments], cwd=HERE, env=variables, **options
            ) as process:
                try:
                    yield process
                finally:
                    with suppress(ProcessLookupError):
                        os.killpg(process.pid, signal.SIGKILL)

    def order(self, count=40):
        with psycopg.connect(self.postgres.dsn) as db:
            for number in range(self.orders, self.orders + count):
                PostgresOutbox().put(db, "orders", str(number), key=number % 16)
        self.orders += count

    def column(self, query):
        with psycopg.connect(self.postgres.dsn) as db:
            return [value for (value,) in db.execute(query)]

    def until(self, condition):
        return eventually_sync(condition, explain=self.log.read_text)

    def begin_orders(self):
        """Place orders, and return the process that books the first of them."""
        first = self.orders
        self.order()
        return self.until(lambda: self.column(f"SELECT pid FROM invoices WHERE number >= {first}"))[0]

    def until_booked_by(self, process):
        """Place orders until this process has booked one."""
        self.until(lambda: self.begin_orders() and process.pid in self.column("SELECT pid FROM invoices"))

    def finish(self):
        self.until(lambda: len(set(self.column("SELECT number FROM invoices"))) == self.orders)
        self.until(lambda: not self.column("SELECT id FROM holdfast_outbox"))
        self.until(lambda: not sum(each.records for each in self.bus.lag("billing", linearizable=True)))
        numbers = list(range(self.orders))
        assert sorted(self.column("SELECT number FROM invoices")) == numbers
        for topic in ("orders", "booked"):
            assert sorted(int(each.value) for each in self.bus.replay(topic, linearizable=True)) == numbers


@pytest.fixture
def brokers():
    return 1


@pytest.fixture
def shop(postgres, brokers, tmp_path):
    with LocalCluster(tmp_path, brokers) as cluster, holdfast.connect_sync(cluster.endpoints) as bus:
        yield Shop(postgres, cluster, bus, tmp_path)


@pytest.mark.timeout(400)
@pytest.mark.parametrize("brokers", [3])
@pytest.mark.parametrize("sessions", ["async", "sync"])
@pytest.mark.parametrize("batch", ["", "8"], ids=["single", "batch"])
def test_each_order_is_booked_once_through_kills_and_a_restart_of_postgres(shop, sessions, batch, tmp_path):
    variables = {"SESSIONS": sessions, "BATCH": batch, "KILLS": str(tmp_path / "died")}
    with shop.running(*WORKER, "--workers=2", **variables) as workers:
        shop.order()
        shop.finish()
        assert (tmp_path / "died").exists()
        assert "has skipped" in shop.log.read_text(), "a record came again after its commit"

        os.kill(shop.begin_orders(), signal.SIGKILL)
        shop.finish()
        shop.begin_orders()
        leader = shop.cluster.wait_leader()
        shop.cluster.brokers[leader].kill()
        shop.cluster.wait_leader(other_than=leader)
        shop.begin_orders()
        shop.postgres.kill()
        shop.postgres.start()
        shop.begin_orders()
        shop.bus.seek_group("billing", to="earliest")
        shop.finish()
        workers.terminate()
        assert workers.wait(60) == 0


@pytest.mark.timeout(400)
def test_a_service_on_the_plain_classes_of_the_last_release_switches_and_rolls_back(shop, released_tree):
    def earlier():
        return shop.running("earlier_shop.py", **released.environment(released_tree))

    with ExitStack() as stack:
        old = stack.enter_context(earlier())
        shop.until_booked_by(old)
        assert f"Holdfast is at {released_tree}" in shop.log.read_text()
        # With a slot for each of the 16 keys, the batch worker could keep them all, which is a known fault.
        for start in (lambda: shop.running(*WORKER), lambda: shop.running(*WORKER, BATCH="2"), earlier):
            shop.until_booked_by(new := stack.enter_context(start()))
            shop.begin_orders()
            old.kill()
            shop.bus.seek_group("billing", to="earliest")
            shop.finish()
            old = new


@pytest.fixture
def pooled_url(postgres, tmp_path):
    if (program := shutil.which("pgbouncer")) is None:
        pytest.skip("no PgBouncer")
    (port,), server = free_ports(1), conninfo_to_dict(postgres.tcp_dsn)
    (tmp_path / "pgbouncer.ini").write_text(
        f"[databases]\npostgres = {postgres.tcp_dsn}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n"
        f"listen_port = {port}\nunix_socket_dir =\nauth_type = any\npool_mode = transaction\n"
    )
    user = ["--user=nobody"] if os.geteuid() == 0 else []
    with subprocess.Popen([program, "--quiet", *user, tmp_path / "pgbouncer.ini"]) as pooler:
        try:
            yield str(
                sa.URL.create("postgresql+psycopg", server["user"], None, "127.0.0.1", port, "postgres")
            )
        finally:
            pooler.kill()


@pytest.mark.parametrize("sessions", ["async", "sync"])
def test_behind_pgbouncer_the_relay_says_why_not_and_its_advice_works(shop, pooled_url, sessions):
    shop.order()
    with shop.running(*WORKER, SESSIONS=sessions, DATABASE_URL=pooled_url):
        shop.until(lambda: "such as PgBouncer" in shop.log.read_text())
        assert shop.column("SELECT pid FROM pg_locks WHERE locktype = 'advisory'") == []
    with shop.running(*WORKER, SESSIONS=sessions, DATABASE_URL=pooled_url, DIRECT_URL=shop.postgres.url):
        shop.finish()


def test_a_worker_that_only_relays_stops_soon_without_brokers(shop, tmp_path):
    (tmp_path / "relay.py").write_text(
        "import holdfast, shop\nbus = holdfast.connect(delivery_timeout=600)\nbus.include(shop.database)"
    )
    with shop.running(*WORKER[:-1], "relay:bus", PYTHONPATH=str(tmp_path)) as relay:
        shop.order(1)
        shop.until(lambda: not shop.column("SELECT id FROM holdfast_outbox"))
        shop.cluster.kill_all()
        shop.order(1)
        (now,) = shop.column("SELECT now()")
        reads = f"SELECT pid FROM pg_stat_activity WHERE query_start > '{now}' AND backend_start < '{now}'"
        shop.until(lambda: shop.column(reads))
        relay.terminate()
        assert relay.wait(60) == 0
    assert len(shop.column("SELECT id FROM holdfast_outbox")) == 1

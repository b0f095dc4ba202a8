"""An inbox refuses exactly the records whose marks it may have pruned, with every driver."""

import re
import sqlite3
import time
from contextlib import ExitStack, closing

import psycopg
import pytest
import sqlalchemy
from psycopg import IsolationLevel

from holdfast import Record
from holdfast.chaos import postgres
from holdfast.inbox import MarkExpiredError, PostgresInbox, SqlAlchemyInbox, SqliteInbox

DRIVERS = {
    "sqlite3": SqliteInbox,
    "psycopg": PostgresInbox,
    "sqlalchemy-sqlite": SqlAlchemyInbox,
    "sqlalchemy-postgres": SqlAlchemyInbox,
}


@pytest.fixture(scope="module")
def server():
    if postgres.find() is None:
        pytest.skip(f"inbox in PostgreSQL: {postgres.MISSING}")
    with postgres.Postgres() as running:
        yield running


class Ledger:
    def __init__(self, inbox, db):
        self.inbox, self.db = inbox, db
        inbox.create(db)

    def sql(self, text):
        return getattr(self.db, "exec_driver_sql", self.db.execute)(text)

    def judge(self, offset, append_us=1_000, *, topic="payments", partition=0, headers=()):
        try:
            new = self.inbox.begin(
                self.db, Record(topic, partition, offset, None, b"", 0, append_us, headers)
            )
        except MarkExpiredError:
            return "refused"
        return "new" if new else "skipped"

    def prune(self, floor):
        return self.inbox.prune(self.db, {("payments", 0): floor}, keep=0)


@pytest.fixture(params=DRIVERS)
def ledger(request):
    with ExitStack() as stack:
        if request.param == "sqlite3":
            db, schema = sqlite3.connect(":memory:"), "main"
        elif request.param == "psycopg":
            db, schema = psycopg.connect(request.getfixturevalue("server").dsn), "public"
        else:
            is_sqlite = request.param.endswith("sqlite")
            engine = sqlalchemy.create_engine(
                "sqlite://" if is_sqlite else request.getfixturevalue("server").url
            )
            stack.callback(engine.dispose)
            db, schema = engine.connect(), "main" if is_sqlite else "public"
        stack.enter_context(closing(db))
        yield Ledger(DRIVERS[request.param]("ledger", table=f"{schema}.marks"), db)


def test_only_records_behind_the_horizon_are_refused(ledger):
    assert [ledger.judge(offset) for offset in (0, 1, 3)] == ["new"] * 3
    assert ledger.prune(2) == 2
    assert [ledger.judge(offset) for offset in range(5)] == ["refused", "refused", "new", "skipped", "new"]
    assert ledger.judge(0) == "refused", "a refusal leaves no mark, even without a rollback"
    assert ledger.judge(0, partition=1) == ledger.judge(0, topic="orders") == "new"
    other = Ledger(type(ledger.inbox)("audit", table=ledger.inbox.table), ledger.db)
    assert other.judge(0) == "new"


def test_a_copy_of_a_repartitioning_is_judged_by_its_original(ledger):
    def copy(offset, original, route="repartition.payments.5"):
        header = "holdfast-route", f"{route}/payments/0/{original}".encode()
        return ledger.judge(offset, 9_000_000, topic="payments.v2", headers=(header,))

    assert [ledger.judge(offset, 5_000_000) for offset in (0, 1, 3)] == ["new"] * 3
    ledger.prune(1)
    assert [copy(10 + offset, offset) for offset in range(5)] == [
        "refused",
        "skipped",
        "new",
        "skipped",
        "new",
    ]
    assert [copy(10, 0), copy(12, 2)] == ["refused", "skipped"]
    assert [copy(20, 0, "other"), copy(21, 1, "other")] == ["new"] * 2
    later = "repartition.payments.6"
    assert [copy(30, 0, later), copy(31, 1, later)] == ["new"] * 2, "the marks are of an earlier topic"


def test_a_prune_that_deletes_nothing_refuses_nothing(ledger):
    assert ledger.judge(5) == "new"
    assert ledger.inbox.prune(ledger.db, {("payments", 0): 100}, keep="1h") == 0
    assert [ledger.judge(4), ledger.judge(5)] == ["new", "skipped"]


def test_a_topic_made_anew_runs_and_keeps_the_old_horizon_until_it_passes_it(ledger):
    ledger.judge(9)
    ledger.prune(10)
    assert ledger.judge(0, 2_000) == "new"
    ledger.prune(1)
    assert [ledger.judge(0, 2_000), ledger.judge(9), ledger.judge(1, 2_000)] == ["refused", "refused", "new"]
    ledger.judge(9, 2_000)
    ledger.prune(10)
    assert list(map(tuple, ledger.sql("SELECT part, off, append_us FROM marks"))) == [(-1, 9, 2_000)]


def test_the_horizon_outlasts_a_lower_floor_and_the_prune_of_an_earlier_release(ledger):
    ledger.judge(7)
    ledger.prune(8)
    ledger.prune(1)
    ledger.sql("DELETE FROM marks WHERE consumer = 'ledger' AND topic = 'payments' AND part = 0 AND off < 99")
    assert ledger.judge(7) == "refused"


def test_the_error_names_both_ways_on(ledger):
    ledger.judge(7)
    ledger.prune(8)
    with pytest.raises(MarkExpiredError, match="seek GROUP --topic payments --partition 0 --to 8`") as caught:
        ledger.inbox.begin(ledger.db, Record("payments", 0, 3, None, b"", 0, 1_000))
    ledger.sql(re.search("`(DELETE .*?)`", str(caught.value))[1])
    assert ledger.judge(3) == "new"


@pytest.mark.parametrize("ledger", ["sqlite3"], indirect=True)
def test_skips_are_logged_from_the_first_on_ever_more_rarely_and_anew_after_a_pause(ledger, caplog):
    now = 0
    ledger.inbox = type(ledger.inbox)("ledger", table="main.marks", now=lambda: now)
    for offset in range(150):
        assert [ledger.judge(offset), ledger.judge(offset)] == ["new", "skipped"]
    now += 601
    ledger.judge(0)
    assert [re.search(r"skipped (\d+)", text)[1] for text in caplog.messages] == ["1", "10", "100", "1"]
    assert "DELETE FROM main.marks WHERE consumer = 'ledger'" in caplog.text


@pytest.mark.parametrize("level", [IsolationLevel.READ_COMMITTED, IsolationLevel.REPEATABLE_READ])
def test_a_concurrent_prune_lets_no_record_through(server, level):
    inbox = PostgresInbox(level.name)
    with psycopg.connect(server.dsn) as first, psycopg.connect(server.dsn) as second:
        pruner = Ledger(inbox, first)
        pruner.judge(0)
        first.commit()
        handler = Ledger(inbox, second)
        second.commit()
        second.isolation_level = level
        second.execute("SET lock_timeout = '10s'")
        assert pruner.prune(1) == 1
        assert handler.judge(0) == "skipped"
        first.commit()
        assert handler.judge(0) == ("refused" if level == IsolationLevel.READ_COMMITTED else "skipped")


def test_unrelated_young_records_commit_at_serializable(server):
    inbox, now_us = PostgresInbox("serializable"), time.time_ns() // 1_000
    with ExitStack() as stack:
        calls = []
        for _ in range(3):
            calls.append(Ledger(inbox, stack.enter_context(closing(psycopg.connect(server.dsn)))))
            calls[-1].db.commit()
        for first in range(0, 45, 3):  # After some calls, the driver prepares the statement.
            for offset, call in enumerate(calls, first):
                call.db.isolation_level = IsolationLevel.SERIALIZABLE
                assert call.judge(offset, now_us) == "new"
            for call in reversed(calls):
                call.db.commit()
        assert calls[0].judge(1, now_us) == "skipped"


@pytest.mark.parametrize(
    ("level", "age"),
    [
        (IsolationLevel.SERIALIZABLE, 86_400),
        (IsolationLevel.SERIALIZABLE, 86_400 - 599),  # The worker's clock is behind.
        (IsolationLevel.REPEATABLE_READ, 0),
    ],
)
def test_only_a_young_record_at_serializable_does_without_the_horizon(server, caplog, level, age):
    with closing(psycopg.connect(server.dsn)) as db:
        db.isolation_level = level
        pruner, handler = (Ledger(PostgresInbox("young", now=lambda: age), db) for _ in range(2))
        assert handler.judge(0, 0) == "new"
        assert [pruner.prune(1), pruner.prune(1)] == [1, 0]
        assert caplog.text.count("pruned with keep=0, but was created with keep=86400") == 1
        assert handler.judge(0, 0) == "refused"


@pytest.mark.parametrize("ledger", ["sqlite3", "sqlalchemy-postgres"], indirect=True)
def test_the_work_for_a_copy_does_not_grow_with_the_marks_of_the_old_topic(ledger):
    ledger.sql(
        "WITH RECURSIVE counted (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM counted WHERE n < 30000) "
        "INSERT INTO marks SELECT 'ledger', 'payments', n - n / 3 * 3, n / 3, 5000000 + n, CURRENT_TIMESTAMP "
        "FROM counted"
    )
    steps = []
    if is_sqlite := isinstance(ledger.db, sqlite3.Connection):
        ledger.db.set_progress_handler(lambda: steps.append(1), 1)
    else:
        ledger.sql("ANALYZE marks; SET plan_cache_mode = force_generic_plan")

    def work():
        pages = "SELECT pg_stat_get_xact_blocks_fetched(CAST('marks_pkey' AS regclass))"
        return len(steps) if is_sqlite else ledger.sql(pages).scalar()

    def cost(topic, route):
        before = work()
        for offset in range(20):
            header = "holdfast-route", f"{route}/payments/0/{20_000 + offset}".encode()
            assert ledger.judge(offset, topic=topic, headers=(header,)) == "new"
        return work() - before

    assert cost("payments.v2", "repartition.payments.5") < 5 * cost("other", "other")

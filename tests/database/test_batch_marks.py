"""The marks of a batch are those of its single records, and cost PostgreSQL one statement."""

import random

import pytest
import sqlalchemy as sa

from holdfast import Record
from holdfast import headers as names
from holdfast.inbox import MarkExpiredError, SqlAlchemyInbox
from tests.database.conftest import POSTGRES_DRIVERS

MARKS = "SELECT topic, part, off FROM holdfast_inbox"
inbox = SqlAlchemyInbox("g", keep=0)


def record(offset, topic="in", headers=()):
    return Record(topic, 0, offset, None, b"", 0, 1_000_000, headers)


def redriven(offset, original, topic=b"in"):
    place = {names.REDRIVE_TOPIC: topic, names.REDRIVE_PARTITION: b"0", names.REDRIVE_APPEND_US: b"1000000"}
    return record(offset, headers=(*place.items(), (names.REDRIVE_OFFSET, b"%d" % original)))


def moved(original):
    return record(original, "moved", ((names.ROUTE, b"repartition.old.1/old/0/%d" % original),))


async def transact(site, work):
    """Return ``work(connection)``, on the site's own driver, and roll back."""
    if site.is_async:
        async with site.engine.connect() as connection:
            result = await connection.run_sync(work)
        await site.engine.dispose()
    else:
        with site.engine.connect() as connection:
            result = work(connection)
        site.engine.dispose()
    return result


@pytest.mark.parametrize("seed", [5])
async def test_a_batch_is_judged_as_its_records_are_one_by_one(site, seed):
    rng = random.Random(seed)
    pool = [*map(record, range(20)), *(redriven(20 + at, at % 20) for at in range(40)), *map(moved, range(9))]
    earlier = [*rng.sample(pool, 10), record(1, "old"), record(2, "old")]
    batch = rng.choices(pool, k=80)

    def play(connection, begin):
        inbox._begin_all(connection, earlier)
        return begin(connection), sorted(connection.exec_driver_sql(MARKS))

    together = await transact(site, lambda db: play(db, lambda db: inbox._begin_all(db, batch)))
    singly = await transact(site, lambda db: play(db, lambda db: [inbox.begin(db, it) for it in batch]))
    assert together == singly
    assert 10 < sum(together[0]) < 30


async def test_odd_text_in_the_header_of_a_copy_changes_no_other_mark(site):
    odd = ['a"}, {\\u0041 :part %s', "\N{PACKAGE}", "null", ""]
    copies = [redriven(at, 1, topic.encode()) for at, topic in enumerate(odd)]
    copies.append(redriven(9, 1, "\ud800".encode(errors="surrogatepass")))  # This names no original.

    def play(connection):
        are_new = inbox._begin_all(connection, copies * 2)
        return are_new, {topic for topic, _, _ in connection.exec_driver_sql(MARKS)}

    assert await transact(site, play) == ([True] * 5 + [False] * 5, {"in", *odd})


@pytest.mark.parametrize("driver", ["psycopg"])
def test_a_header_that_postgresql_cannot_store_fails_the_call(site):
    with site.plain.connect() as connection, pytest.raises(sa.exc.DBAPIError):
        inbox._begin_all(connection, [record(1), redriven(2, 1, b"in\0")])


async def test_a_refused_copy_does_not_take_the_mark_of_its_original(site):
    def play(connection):
        inbox.begin(connection, record(9))
        inbox.prune(connection, {("in", 0): 10})
        with pytest.raises(MarkExpiredError):
            inbox._begin_all(connection, [record(10), redriven(8, 1)])
        return inbox._begin_all(connection, [redriven(11, 1), redriven(12, 1)])

    assert await transact(site, play) == [True, False]


@pytest.mark.parametrize("driver", POSTGRES_DRIVERS)
async def test_a_call_marks_its_batch_in_one_statement_that_is_parsed_once(site):
    statements, calls = [], []

    def note(_connection, statement, *_):
        if "json_to_recordset" in str(statement):
            statements.append(statement)

    sa.event.listen(site.engine.sync_engine if site.is_async else site.engine, "before_execute", note)
    site.on_batches(lambda _db, records, _context: calls.append(len(records)))
    async with site.test_bus() as test:
        test.create_topic("in", 1)
        for size in (8, 3):
            await site.bus.publish_many("in", ["x"] * size, keys=list(range(size)))
            await test.advance(5)
        assert (calls, len(site.marks()), len(statements)) == ([8, 3], 11, 2)
    assert statements[0] is statements[1]


@pytest.mark.parametrize("driver", POSTGRES_DRIVERS)
async def test_a_batch_may_have_more_values_than_a_statement_has_parameters(site):
    records = [record(offset) for offset in range(17_000)]
    assert all(await transact(site, lambda connection: inbox._begin_all(connection, records)))


@pytest.mark.parametrize("driver", ["psycopg"])
def test_marks_are_inserted_in_the_order_of_their_originals(site):
    with site.plain.begin() as connection:
        inbox._begin_all(connection, [record(5), redriven(8, 3), record(1), record(0, "a"), record(4)])
    assert site.rows("SELECT off FROM holdfast_inbox ORDER BY ctid") == [0, 1, 8, 3, 4, 5]


@pytest.mark.parametrize("driver", ["psycopg"])
@pytest.mark.parametrize("plans", ["force_generic_plan", "force_custom_plan"])
def test_no_statement_scans_the_table(site, plans):
    read = "SELECT pg_stat_get_xact_tuples_returned(CAST('holdfast_inbox' AS regclass))"
    with site.plain.connect() as connection:
        sql = connection.exec_driver_sql
        rows = "SELECT 'g', 'in', 0, n, 1000000, now() FROM generate_series(1, 5000) AS n"
        sql(f"INSERT INTO holdfast_inbox {rows}")
        sql(f"ANALYZE holdfast_inbox; SET plan_cache_mode = {plans}")
        before = sql(read).scalar()
        for at in range(8):  # After some calls, the driver prepares the statements.
            records = [record(1), record(6000 + at), moved(at)]
            assert inbox._begin_all(connection, records) == [False, True, True]
        assert sql(read).scalar() == before

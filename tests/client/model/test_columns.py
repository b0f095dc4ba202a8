"""``publish_many`` and ``put_many`` take what iterates over records, and refuse a table with advice."""

import json
import re
import sqlite3
from contextlib import closing
from importlib import import_module

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

import holdfast
from holdfast.errors import InvalidArgumentError
from holdfast.outbox import SqlAlchemyOutbox, SqliteOutbox
from holdfast.testing import TestBus

ROWS = [{"id": 1, "cents": 5}, {"id": 2, "cents": 7}]
PAIRS = [[1, 5], [2, 7]]


def make(library, expression):
    return eval(expression, vars(import_module(library)) | {"ROWS": ROWS, "PAIRS": PAIRS})


@pytest.fixture(params=["client", "outbox"])
def store(request):
    """Return a function that stores records, and returns the keys and values of all stored records."""
    bus, outbox = holdfast.connect_sync(lazy=True), SqliteOutbox()
    with TestBus(bus) as test, closing(sqlite3.connect(":memory:")) as db:
        test.create_topic("t", 1)
        outbox.create(db)

        def publish(values, keys=None):
            bus.publish_many("t", values, keys)
            return [(each.key or None, json.loads(each.value)) for each in test.records("t")]

        def put(values, keys=None):
            outbox.put_many(db, "t", values, keys)
            rows = db.execute("SELECT rkey, body FROM holdfast_outbox ORDER BY id")
            return [(key, json.loads(body)) for key, body in rows]

        yield publish if request.param == "client" else put


@pytest.mark.slow  # `make test` installs neither pandas nor Polars.
@pytest.mark.parametrize(
    ("library", "expression", "rows"),
    [
        ("pandas", "DataFrame(ROWS)", ROWS),
        ("polars", "DataFrame(ROWS)", ROWS),
        ("pyarrow", "Table.from_pylist(ROWS)", ROWS),
        ("pyarrow", "RecordBatch.from_pylist(ROWS)", ROWS),
        ("numpy", "array(PAIRS)", PAIRS),
        ("numpy", "array([(1, 5), (2, 7)], dtype='i8, i8')", PAIRS),
    ],
)
def test_a_table_is_refused_with_advice_that_works(store, library, expression, rows):
    table = make(library, expression)
    with pytest.raises(InvalidArgumentError, match=r"keys .* is a table: pass one of its columns"):
        store(ROWS, table)
    with pytest.raises(InvalidArgumentError, match="is a table") as caught:
        store(table)
    call = re.search(r"its rows with (\S+),", str(caught.value))[1]
    assert store(eval(f"table{call}")) == [(None, row) for row in rows]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("library", "expression"),
    [
        ("pandas", "DataFrame(ROWS)['id']"),
        ("pandas", "Index([1, 2])"),
        ("polars", "DataFrame(ROWS)['id']"),
        ("pyarrow", "Table.from_pylist(ROWS)['id']"),
        ("pyarrow", "array([1, 2])"),
        ("numpy", "array([1, 2])"),
    ],
)
def test_a_column_is_many_values_and_keys(store, library, expression):
    column = make(library, expression)
    assert store(column, column) == [(b"1", 1), (b"2", 2)]


def test_results_of_sqlalchemy_are_many_values_and_keys(store):
    query, engine = sa.text("SELECT 1 AS id, 5 AS cents UNION SELECT 2, 7"), sa.create_engine("sqlite://")
    with Session(engine) as db:
        with pytest.raises(InvalidArgumentError, match="not a Row"):
            store(db.execute(query).first())
        store(db.execute(query).mappings(), db.scalars(query))
        stored = store(db.execute(query))
    engine.dispose()
    assert stored == [(b"1", ROWS[0]), (b"2", ROWS[1]), (None, PAIRS[0]), (None, PAIRS[1])]


def test_an_outbox_takes_a_result_of_its_own_session():
    outbox, engine = SqlAlchemyOutbox(), sa.create_engine("sqlite://")
    with Session(engine) as db:
        outbox.create(db)
        outbox.put_many(db, "t", db.scalars(sa.text("SELECT 1 UNION SELECT 2")))
        assert list(db.scalars(sa.text("SELECT body FROM holdfast_outbox ORDER BY id"))) == [b"1", b"2"]
    engine.dispose()


async def test_the_client_takes_keys_from_a_dict_or_a_generator():
    bus, named = holdfast.connect(), {"a": b"1", "b": b"2"}
    async with TestBus(bus) as test:
        test.create_topic("t", 1)
        await bus.publish_many("t", named.values(), named, timestamps=iter([1, 2]))
        await bus.publish_many("t", named.values(), iter(named))
        assert [each.key for each in test.records("t")] == [b"a", b"b"] * 2

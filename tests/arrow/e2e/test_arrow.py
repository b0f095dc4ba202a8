"""Scans and Parquet exports hold what a replay returns. The large libraries are imported only when needed."""

import json
import random
import re
import sys
import uuid
import weakref
from collections import deque
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest

from holdfast import Cut, GroupDefinition, PayloadError, connect_sync
from holdfast.cli.run import run
from holdfast.errors import InvalidArgumentError, UnknownTopicError
from holdfast.headers import EVENT_EMPTY


@dataclass
class Order:
    cents: int
    note: str | None = None


class OrderModel(pydantic.BaseModel):
    cents: int
    note: str | None = None


class Colour(Enum):
    RED = "red"


@dataclass
class Everything:
    at: datetime
    day: date
    took: timedelta
    price: Decimal
    id: uuid.UUID
    colour: Colour
    size: Literal[1, 2]
    blob: bytes
    lines: list[Order]
    point: tuple[int, float]
    counts: dict[int, bool]
    tags: set[str] = field(default_factory=set)


@dataclass
class Tree:
    children: "list[Tree]"  # noqa: UP037


@pytest.fixture(scope="module")
def bus(endpoint):
    with connect_sync(endpoint) as client:
        yield client


@pytest.fixture
def topic(bus):
    return bus.create_topic(uuid.uuid4().hex, partitions=1).name


def scan(*arguments, **options):
    from holdfast.integrations import arrow

    return arrow.scan(*arguments, **options)


def redrive_first(bus, topic):
    """Append a redriven copy of the topic's first record."""
    dead = bus.create_topic(f"dead.{topic}").name
    bus.put_group(topic, GroupDefinition(topics=(topic,), dead_letter=dead))
    with bus.join(topic) as member:
        next(iter(member)).reject()
    next(bus.replay(dead, follow=True))
    bus.redrive_dead_letters(dead, force=True)
    assert list(bus.replay(topic, skip_redriven=False))[-1].redriven


def values(table):
    return table.to_reader().read_all()["value"].to_pylist()


def test_three_engines_read_up_to_one_cut_without_copies(bus, topic):
    import duckdb
    import pandas
    import polars

    bus.publish_many(topic, [Order(1), Order(2)])
    bus.publish(topic, Order(1000), timestamp=datetime.now(UTC) - timedelta(days=8))
    redrive_first(bus, topic)
    orders = scan(bus, topic, value=Order, start="-7d")
    bus.publish(topic, Order(100))
    assert duckdb.sql("select sum(value.cents) from orders").fetchall() == [(3,)]
    assert duckdb.sql('select count(*) from orders a join orders b using ("offset")').fetchall() == [(2,)]
    assert polars.DataFrame(orders).unnest("value")["cents"].to_list() == [1, 2]
    assert list(pandas.DataFrame.from_arrow(orders)["offset"]) == [0, 1]
    assert polars.DataFrame(scan(bus, topic, value=Order, start="latest")).shape == (0, 6)


@pytest.mark.parametrize(
    ("pattern", "end"), [("", "latest"), ("", "-1h"), ("", 1), ("*", "-1h"), ("*", None)]
)
def test_late_records_do_not_enter_a_scan(bus, topic, pattern, end):
    yesterday = datetime.now(UTC) - timedelta(days=1)
    bus.publish(topic, "early", timestamp=yesterday)
    table = scan(bus, topic + pattern, value=str | None, end=end)
    bus.publish(topic, "late", timestamp=yesterday)
    assert values(table) == ["early"]


@pytest.mark.quick
@pytest.mark.parametrize("start", ["-1h", timedelta(hours=1)])
def test_a_relative_start_is_resolved_once(bus, topic, start, monkeypatch):
    bus.publish(topic, "now")
    table = scan(bus, topic, start=start)
    effects = bus._client._effects
    later = effects.wall_us() + 7_200_000_000
    monkeypatch.setattr(type(effects), "wall_us", lambda _: later)
    assert list(bus.replay(topic, start=start)) == []
    assert values(table) == [b"now"]


@pytest.mark.parametrize("end", [None, 1])
def test_a_topic_that_was_created_again_does_not_enter_a_scan(bus, topic, end):
    bus.publish(topic, "old")
    table = scan(bus, topic, end=end)
    bus.delete_topic(topic)
    bus.create_topic(topic, partitions=1)
    bus.publish(topic, "new")
    assert values(table) == []


def test_a_scan_with_an_end_refuses_another_history(bus, topic, monkeypatch):
    bus.publish(topic, "old")
    table = scan(bus, topic, end=1)
    monkeypatch.setattr(type(bus), "cut", lambda _: Cut("ab" * 16, 1))
    with pytest.raises(InvalidArgumentError, match="before a restore"):
        values(table)


def test_an_event_without_data_is_null_in_a_typed_column(bus, topic):
    bus.publish(topic, b"null", headers={EVENT_EMPTY: ""})
    assert values(scan(bus, topic, value=Order)) == [None]
    assert values(scan(bus, topic)) == [b"null"]


def test_serializers_for_json_do_not_change_a_column(bus, topic):
    class Visit(pydantic.BaseModel):
        at: Annotated[datetime, pydantic.PlainSerializer(datetime.timestamp, float, when_used="json")]
        page: pydantic.HttpUrl
        host: IPv4Address
        file: Path
        password: pydantic.SecretStr

    row = {
        "at": datetime(2026, 1, 2, tzinfo=UTC),
        "page": "http://a.example/",
        "host": "127.0.0.1",
        "file": "a",
    }
    bus.publish(topic, Visit(**row, password="x").model_dump_json())
    assert values(scan(bus, topic, value=Visit)) == [row | {"password": "*" * 10}]


BAD = [
    *(b" ", b'{"cents":1}{"cents":2}', b'{"cents":1}\n{"cents":2}', b'{"cents":', b"3}", b"[]", b"null"),
    *(b'{"cents":"x"}', b'{"cents":1.5}', b'{"cents":%d}' % 2**63, b'{"cents":1,"note":"\xff"}'),
    b'{"cents":1,"deep":' + b"[" * 100_000,
]


@pytest.mark.parametrize("kind", [Order, OrderModel, "schema"])
def test_bad_values_are_named_and_shift_no_rows(bus, topic, kind, caplog, monkeypatch):
    import pyarrow as pa

    monkeypatch.setattr("holdfast.integrations.arrow.rows.MAX_ROWS", 300)
    kind = pa.schema({"cents": pa.int64(), "note": pa.string()}) if kind == "schema" else kind
    good = [{"cents": n, "note": "é\n"} for n in range(700)]
    rows = [(json.dumps(each | {"other": 1}, indent=1).encode(), each) for each in good]
    rows += [(value, None) for value in [*BAD, b"", b"", b""]]
    random.Random(1).shuffle(rows)
    for first in range(0, len(rows), 100):
        bus.publish_many(topic, [value for value, _ in rows[first : first + 100]])
    assert values(scan(bus, topic, value=kind, on_error="null")) == [expected for _, expected in rows]
    bad = [offset for offset, (value, _) in enumerate(rows) if value in BAD]
    assert f"null: {len(BAD)}; the first: {topic}[0]@{bad[0]}:" in caplog.text
    with pytest.raises(PayloadError, match=rf"\[0\]@{bad[-1]}:"):
        values(scan(bus, topic, value=kind, start=bad[-2] + 1))


@pytest.mark.parametrize(("longest", "most_alive"), [(10, 256), (600, 100), (5_000, 16)])
def test_few_large_values_are_decoded_at_a_time_and_no_row_changes(bus, topic, longest, most_alive):
    alive, counts = weakref.WeakSet(), []

    @dataclass(eq=False)
    class Counted:
        notes: list[str]

        def __post_init__(self):
            alive.add(self)
            counts.append(len(alive))

    seed = 1
    lengths = random.Random(seed).choices(range(longest), k=300)
    rows = [{"notes": [str(at), "x" * length]} if at % 50 else None for at, length in enumerate(lengths)]
    bus.publish_many(topic, [row or b"" for row in rows])
    assert values(scan(bus, topic, value=Counted)) == rows
    assert most_alive // 2 < max(counts) <= most_alive


@pytest.mark.parametrize(
    "wrap", [lambda kind: kind, pydantic.dataclasses.dataclass], ids=["msgspec", "pydantic"]
)
def test_fields_get_their_arrow_types(bus, topic, wrap):
    kind, at = wrap(Everything), datetime.fromisoformat("2026-01-02T03:04:05.000006+02:00")
    same = {"at": at, "day": at.date(), "took": timedelta(seconds=1.5), "size": 2, "blob": b"abc"}
    other = {"price": Decimal("1.10"), "id": uuid.UUID(int=1), "colour": Colour.RED, "lines": [Order(1)]}
    bus.publish(topic, kind(**same, **other, point=(1, 2.5), counts={7: True}, tags={"a"}))
    texts = {"price": "1.10", "id": str(other["id"]), "colour": "red"}
    nested = {
        "lines": [{"cents": 1, "note": None}],
        "point": [1, 2.5],
        "counts": [("7", True)],
        "tags": ["a"],
    }
    assert values(scan(bus, topic, value=kind)) == [same | texts | nested]


@pytest.mark.parametrize("define", [make_dataclass, msgspec.defstruct])
def test_flat_classes_with_one_field_or_an_unset_field(bus, topic, define):
    bus.publish(topic, {"a": 1})
    assert values(scan(bus, topic, value=define("One", [("a", int)]))) == [{"a": 1}]
    unset = define("Two", [("a", int), ("b", int | msgspec.UnsetType, msgspec.UNSET)])
    assert values(scan(bus, topic, value=unset)) == [{"a": 1, "b": None}]


def test_a_union_has_the_fields_and_defaults_of_all_members(bus, topic):
    class Paid(msgspec.Struct, tag=True, rename="camel"):
        in_cents: int = 5

    class Lost(msgspec.Struct, tag=True):
        why: str = "unknown"

    bus.publish_many(topic, [{"type": "Paid"}, {"type": "Lost"}])
    assert values(scan(bus, topic, value=Paid | Lost)) == [
        {"type": "Paid", "inCents": 5, "why": None},
        {"type": "Lost", "inCents": None, "why": "unknown"},
    ]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"value": make_dataclass("Odd", [("extra", complex)])}, "complex has no form in JSON"),
        ({"follow": True}, "cannot follow"),
        ({"on_error": "skip"}, "on_error"),
        ({"start": "-7x"}, "start: .-7x. is not"),
        ({"where": "key =="}, "key =="),
    ],
)
def test_mistakes_are_reported_by_the_call(bus, topic, options, text):
    with pytest.raises(InvalidArgumentError, match=text):
        scan(bus, topic, **options)


@pytest.mark.parametrize(
    ("kind", "value", "cell"),
    [
        (make_dataclass("Loose", [("extra", Any)]), {"extra": {"a": [1]}}, {"extra": '{"a":[1]}'}),
        (pydantic.create_model("Mixed", id=(int | str, ...)), {"id": "7"}, {"id": '"7"'}),
        (Tree, {"children": [{"children": []}]}, {"children": ['{"children":[]}']}),
        (
            msgspec.defstruct("Terse", [("n", int, 1), ("m", list[int], [])], omit_defaults=True),
            {},
            {"n": 1, "m": []},
        ),
        (pydantic.RootModel[dict[bool, deque[int]]], {"true": [1]}, [("true", [1])]),
        (dict, {"a": 1}, [("a", "1")]),
    ],
)
def test_a_scan_takes_the_types_that_no_column_matches(bus, topic, kind, value, cell):
    bus.publish(topic, value)
    assert values(scan(bus, topic, value=kind)) == [cell]


def test_a_missing_topic_is_reported_by_the_call(bus):
    with pytest.raises(UnknownTopicError):
        scan(bus, "missing")


def test_parquet_holds_the_replay_in_bounded_row_groups(bus, topic, endpoint, tmp_path, monkeypatch, capsys):
    from pyarrow.parquet import ParquetFile

    monkeypatch.setattr("holdfast.integrations.arrow.rows.MAX_BYTES", 100)
    bus.publish(topic, b"\xff" * 100, b"\x00", headers=[("a", b"1"), ("a", b"\xfe")])
    bus.publish(topic, b"")
    redrive_first(bus, topic)
    export = ["export", topic, "--endpoint", endpoint]
    for more, count in ([], 2), (["--with-redriven"], 3):
        (tmp_path / "a.parquet").unlink(missing_ok=True)
        assert run([*export, *more, "--format", "Parquet", "-f", str(tmp_path / "a.parquet")]) == 0
        assert f"exported {count} records" in capsys.readouterr().err
    with ParquetFile(tmp_path / "a.parquet") as file:
        assert file.num_row_groups == 2
        for row, record in zip(file.read().to_pylist(), bus.replay(topic, skip_redriven=False), strict=True):
            assert [tuple(each.values()) for each in row.pop("headers")] == list(record.headers)
            assert row == {name: getattr(record, name) for name in row}

    assert run([*export, "-f", str(tmp_path / "b.PARQUET")]) == 0
    assert "pass --format parquet" in capsys.readouterr().err
    assert (tmp_path / "b.PARQUET").read_text().startswith("{")
    assert run([*export, "--format", "parquet"]) == 2

    monkeypatch.setitem(sys.modules, "pyarrow.parquet", None)
    assert run([*export, "--format", "parquet", "-f", str(tmp_path / "c.parquet")]) == 1
    assert 'pip install "pyarrow>=26" [FAILED_PRECONDITION]' in capsys.readouterr().err
    assert not (tmp_path / "c.parquet").exists()


def test_duckdb_reads_the_fields_of_a_json_export(bus, topic, endpoint, tmp_path, capsys):
    import duckdb

    bus.publish_many(topic, [{"shop": "Köln"}, b""], keys=["a", "a"])
    export = ["export", topic, "-e", endpoint, "--format", "parquet", "--values", "json", "-f"]
    assert run([*export, str(tmp_path / "a.parquet")]) == 0
    assert duckdb.sql(f"select value->>'shop' from '{tmp_path}/a.parquet'").fetchall() == [("Köln",), (None,)]

    bus.publish(topic, b"{", "a")
    assert run([*export, str(tmp_path / "b.parquet")]) == 1
    assert re.search("@2: .*--values binary", capsys.readouterr().err)
    assert not (tmp_path / "b.parquet").exists()


def test_the_recipe_for_pandas_keeps_large_integers_beside_nulls(bus, topic):
    import pandas
    import pyarrow as pa

    bus.publish_many(topic, [{"id": 2**53 + 1}, {"id": None}], keys=["a", "a"])
    sales = scan(bus, topic, value=msgspec.defstruct("Sale", [("id", int | None)]))
    recipe = re.search(
        "`([^`]*to_pandas[^`]*)`", (Path(__file__).parents[3] / "docs/build/arrow.md").read_text()
    )
    frame = eval(recipe[1], {"pyarrow": pa, "pandas": pandas, "sales": sales})
    assert int(frame["value.id"][0]) == 2**53 + 1

"""What is published comes back as it was to a handler that takes its type."""

from __future__ import annotations

import dataclasses
import enum
import math
import sqlite3
from collections import deque
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from types import MappingProxyType
from typing import Annotated, Any, NamedTuple
from uuid import UUID

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

import holdfast
from holdfast.client.model import encoding
from holdfast.client.model.encoding import to_value, to_values
from holdfast.client.model.payloads import decoder_for
from holdfast.errors import InvalidArgumentError
from holdfast.outbox import SqliteOutbox
from tests.support.fake_bus import FakeCluster


class Colour(enum.StrEnum):
    RED = "red"


class Struct(msgspec.Struct, rename="camel", tag=True):
    order_id: int
    at: datetime


@dataclasses.dataclass
class Plain:
    id: UUID
    price: Decimal
    colour: Colour = Colour.RED
    wait: timedelta = timedelta(hours=1)
    raw: bytes = b"\xff"


class Model(pydantic.BaseModel):
    order_id: int = pydantic.Field(alias="orderId")
    paid: datetime | None = None


@pydantic.dataclasses.dataclass
class Checked:
    order_id: int = pydantic.Field(alias="orderId", gt=0)


@dataclasses.dataclass
class Holds:
    """Handlers leave it to pydantic, which writes bytes as text and not in base64."""

    models: list[Model]
    raw: bytes = b"text"


class Point(NamedTuple):
    x: int
    y: int


class Money(float):
    """As numpy's numbers are: not quite those of Python."""


NOON = datetime(2030, 5, 1, 12, tzinfo=UTC)
ONE = UUID(int=1)


@pytest.mark.parametrize(
    "payload",
    [
        b"\xff\x00",
        "ä",
        {"id": 1, "tags": ["a", None]},
        [1, 2],
        7,
        Colour.RED,
        NOON,
        Struct(1, NOON),
        Plain(ONE, Decimal("1.10")),
        Model(orderId=1, paid=NOON),
        Checked(orderId=1),
        Holds([Model(orderId=1)]),
        Point(1, 2),
    ],
)
def test_a_published_payload_decodes_to_an_equal_value(payload: Any) -> None:
    decoded = decoder_for(type(payload))(to_value(payload))
    assert decoded == payload
    assert type(decoded) is type(payload)


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False) | st.text(),
        lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    ).map(lambda held: {"held": held})
)
def test_any_json_comes_back(payload: dict[str, Any]) -> None:
    payload = msgspec.json.decode(msgspec.json.encode(payload))  # infinity is null in JSON
    assert decoder_for(dict)(to_value(payload)) == payload


def test_nested_objects_are_encoded() -> None:
    held = {"model": Model(orderId=1), "price": Money(1.5), "url": pydantic.AnyUrl("https://a.example/")}
    assert decoder_for(dict)(to_value(held)) == {
        "model": {"orderId": 1, "paid": None},
        "price": 1.5,
        "url": "https://a.example/",
    }


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, "None"),
        (object(), "object, has no form in JSON"),
        ({"a": [1, Point(1, 1j)]}, r"convert value\['a'\]\[1\]\[1\], or give bytes"),
        ({"a": {1j}}, "complex is not supported"),
        ({"price": float("nan")}, "not finite"),
        (Point(1, float("inf")), "not finite"),
        ([{"held": pydantic.RootModel[float](float("nan"))}], "not finite"),
        ((n for n in range(3)), "generator"),
        ("\ud800", "Unicode"),
        (holdfast.Record("t", 0, 0, b"k", b"v", 0, 0), "whole Record"),
    ],
)
def test_values_that_no_handler_could_take(value: Any, text: str) -> None:
    with pytest.raises(InvalidArgumentError, match=text) as caught:
        to_value(value)
    assert caught.value.metadata == {"field": "value"}


class AnyModel(pydantic.BaseModel):
    held: Any
    note: str | None = None


@pydantic.dataclasses.dataclass
class AnyChecked:
    held: Any
    note: str | None = None


@dataclasses.dataclass
class AnyPlain:
    held: Any
    note: str | None = None


class Upload(pydantic.BaseModel):
    path: Path = Path("a.txt")
    url: pydantic.AnyUrl = pydantic.AnyUrl("https://a.example/")
    sizes: deque[float] = deque([1.5])
    note: str | None = None


#: Each of these makes a value with a None, for one of the encoders.
HOLDERS = [lambda held: {"held": held, "note": None}, lambda held: AnyModel(held=held), AnyChecked, AnyPlain]
#: Each of these is drawn as a value and the floats in it. The integers are too large for MessagePack, or have
#: the bytes of NaN there.
LEAVES = st.one_of(
    st.sampled_from([None, "null", NOON, ONE, Decimal("NaN"), 2**64, 0xCB7FF8]).map(lambda leaf: (leaf, [])),
    (st.floats() | st.sampled_from([math.nan, -math.nan, math.inf, -math.inf, 1.7e308])).flatmap(
        lambda number: st.sampled_from([(number, [number]), (Money(number), [number])])
    ),
)
CONTAINERS = st.sampled_from(
    [list, tuple, deque, AnyPlain, lambda parts: {"parts": parts}, lambda parts: AnyModel(held=parts)]
)


def nested(inner: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    return st.builds(
        lambda make, parts: (make([part for part, _ in parts]), [n for _, floats in parts for n in floats]),
        CONTAINERS,
        st.lists(inner, max_size=3),
    )


@pytest.mark.parametrize("hold", HOLDERS)
@given(st.recursive(LEAVES, nested, max_leaves=4))
def test_exactly_the_values_with_a_number_that_is_not_finite_are_refused(hold: Any, drawn: Any) -> None:
    held, floats = drawn
    if all(map(math.isfinite, floats)):
        to_value(hold(held))
    else:
        with pytest.raises(InvalidArgumentError, match="not finite"):
            to_value(hold(held))


@pytest.mark.parametrize("hold", HOLDERS)
def test_a_none_causes_no_walk_through_the_value(hold: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    walked, leaves = [], encoding._leaves
    monkeypatch.setattr(encoding, "_leaves", lambda value: walked.append(value) or leaves(value))
    to_value(hold([{"weight": 0.25, "at": NOON, "price": Money(2), "upload": Upload()}, "unvisited"]))
    assert "unvisited" not in walked


@pytest.mark.parametrize("part", [Upload(), msgspec.Raw(b"1"), MappingProxyType({"upload": Upload()})])
def test_a_none_does_not_change_which_values_are_accepted(part: Any) -> None:
    assert to_value([part, None]) == to_value([part]).removesuffix(b"]") + b",null]"


class Part(pydantic.BaseModel):
    type: str = "a field may have this name"
    weight: Annotated[float, pydantic.AfterValidator(abs)] = 1.0


class Whole(pydantic.BaseModel, extra="allow"):
    parts: list[Part | Whole] = []
    rates: dict[str, tuple[float, Decimal]] = {}
    at: datetime = NOON
    note: str | None = None


class Computing(Part):
    @pydantic.computed_field
    def ratio(self) -> float:
        return math.nan


class Serializing(pydantic.BaseModel):
    unset: Annotated[int | None, pydantic.WrapSerializer(lambda _value, _next: math.nan)] = None


class Overriding(pydantic.BaseModel):
    def model_dump(self, **_: Any) -> Any:
        return {"ratio": math.nan}

    def model_dump_json(self, **_: Any) -> str:
        return msgspec.json.encode(self.model_dump()).decode()


@pydantic.dataclasses.dataclass
class ComputingData:
    @pydantic.computed_field
    def ratio(self) -> float:
        return math.nan


@pytest.mark.parametrize(
    "model",
    [
        Whole(parts=[Part(), Whole(parts=[Part(weight=math.inf)])]),
        Whole(rates={"a": (math.nan, Decimal(1))}),
        Whole(parts=[Whole(further=math.nan)]),
        Whole(parts=[Part.model_construct(weight=Money("nan"))]),
        pydantic.RootModel[list[float]]([math.nan]),
        Computing(),
        Serializing(),
        Overriding(),
        AnyModel(held=ComputingData()),
        pydantic.create_model("Holder", held=(ComputingData, ...))(held=ComputingData()),
    ],
)
def test_a_model_is_refused_wherever_its_nan_comes_from(model: Any) -> None:
    with pytest.raises(InvalidArgumentError, match="not finite"):
        to_value(model)


def test_a_none_causes_no_second_dump_of_a_usual_model(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encoding, "_dump_has_nan", None)
    to_value(Whole(parts=[Part(), Whole(rates={"a": (0.5, Decimal(1))})]))


def test_a_nan_that_a_model_does_not_write_is_accepted() -> None:
    kind = pydantic.create_model("Hiding", ratio=(float, pydantic.Field(0, exclude=True)), note=(None, None))
    assert to_value(kind(ratio=math.nan)) == b'{"note":null}'


def test_a_list_that_holds_itself() -> None:
    endless: list[Any] = []
    endless.append(endless)
    with pytest.raises(InvalidArgumentError):
        to_value(endless)


@pytest.mark.parametrize("one", [b"ab", "ab", {"id": 1}, Model(orderId=1), Point(1, 2), Struct(1, NOON), 5])
def test_a_single_value_is_refused_where_a_sequence_is_needed(one: Any) -> None:
    with pytest.raises(InvalidArgumentError, match="sequence"):
        to_values(one)


def test_many_values() -> None:
    same = [b"a", b"b"]
    assert to_values(same) == same
    assert to_values({"id": n} for n in range(2)) == [b'{"id":0}', b'{"id":1}']


async def test_every_call_of_the_client_encodes() -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic("t")
        await bus.publish("t", {"n": 1})
        await bus.publish("t", {"n": 2}, idempotency_key="2")
        bus.send("t", Model(orderId=3))
        await bus.flush()
        await bus.publish_many("t", [Point(4, 4), "5", b"6"])
        (log,) = cluster.values("t")
        assert log == [b'{"n":1}', b'{"n":2}', b'{"orderId":3,"paid":null}', b"[4,4]", b"5", b"6"]


async def test_every_call_of_the_synchronous_client_encodes() -> None:
    async with FakeCluster(1) as cluster:

        def work() -> None:
            with holdfast.connect_sync(cluster.endpoints) as bus:
                bus.create_topic("t")
                bus.publish("t", {"n": 1})
                order = {"n": 2}
                bus.send("t", order)
                order["n"] = 0  # what was sent is what it was
                with pytest.raises(InvalidArgumentError):
                    bus.send("t", object())
                bus.publish_many("t", [{"n": 3}])

        import asyncio

        await asyncio.to_thread(work)
        assert cluster.values("t") == [[b'{"n":1}', b'{"n":2}', b'{"n":3}']]


def test_an_outbox_encodes() -> None:
    connection = sqlite3.connect(":memory:")
    outbox = SqliteOutbox()
    outbox.create(connection)
    outbox.put(connection, "orders", {"id": 1})
    (row,) = outbox.take(connection, 10, ())
    assert row.value == b'{"id":1}'
    connection.close()

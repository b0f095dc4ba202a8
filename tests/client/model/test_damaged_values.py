"""No value is stored damaged: it arrives as it was published, or the publisher gets an error."""

import json
import sqlite3
from contextlib import closing
from dataclasses import dataclass, make_dataclass
from typing import Annotated

import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, Field, SecretStr, create_model
from typing_extensions import TypedDict

from holdfast import connect
from holdfast.client.model.encoding import to_value
from holdfast.client.model.payloads import decoder_for
from holdfast.errors import InvalidArgumentError
from holdfast.outbox import SqliteOutbox
from holdfast.testing import TestBus


class Line(BaseModel):
    discount_cents: int = Field(0, serialization_alias="discountCents")


class Gift(Line):
    note: str = ""


@pydantic.dataclasses.dataclass
class Tax:
    rate: float = Field(0, validation_alias="taxRate")


class Order(BaseModel):
    number: int = Field(alias="no")
    lines: list[Line]
    by_shop: dict[int, tuple[Line, Tax | None]]
    rest: pydantic.RootModel[list[Line]]
    city: str = Field("", validation_alias=AliasPath("address", "city"))
    street: str = Field("", validation_alias=AliasChoices(AliasPath("address", "street")))


class Strict(Line, extra="forbid"):
    pass


@dataclass
class Cart:
    line: Line


class Reset(BaseModel):
    token: SecretStr


LINE = Line(discount_cents=500)
ORDER = Order(
    no=2**70,
    lines=[LINE, Line()],
    by_shop={1: (LINE, Tax(taxRate=0.1)), 2: (LINE, None)},
    rest=[LINE],
    address={"city": "Bern", "street": "Main"},
)


@pytest.fixture
def db():
    with closing(sqlite3.connect(":memory:")) as connection:
        SqliteOutbox().create(connection)
        yield connection


@pytest.mark.parametrize("value", [LINE, ORDER, Strict(discount_cents=5), Cart(LINE), Tax(taxRate=0.5)])
async def test_a_field_that_is_read_under_another_name_arrives(value, caplog):
    async with TestBus(bus := connect()) as test:
        test.create_topic("t")
        await bus.publish_many("t", [value] * 3)
        assert [each.payload async for each in bus.replay("t", payload=type(value))] == [value] * 3
    assert not caplog.text


def test_the_written_name_stays_for_other_readers():
    assert json.loads(to_value({"a": LINE})) == {"a": {"discountCents": 500, "discount_cents": 500}}


def test_a_field_that_cannot_arrive_is_refused():
    class Part(TypedDict):
        n: Annotated[int, Field(serialization_alias="N")]

    listed = create_model("Listed", n=(int, Field(1, validation_alias=AliasPath("all", 0))))
    taken = create_model("Taken", n=(int, Field(1, validation_alias="m")), m=(int, 2))
    for value in listed(), taken(), create_model("Whole", part=(Part, ...))(part={"n": 1}):
        with pytest.raises(InvalidArgumentError, match=r"n is written as .* one alias for both"):
            to_value(value)


@pytest.mark.parametrize("value", [Reset(token="481516"), {"mail": [SecretStr("481516")]}])
def test_a_secret_that_would_become_stars_is_refused_each_time(value, db):
    for store in [to_value] * 3 + [lambda value: SqliteOutbox().put(db, "t", value)]:
        with pytest.raises(InvalidArgumentError, match="stored as stars") as refused:
            store(value)
        assert "481516" not in str(refused.value)


def test_a_secret_can_be_stored_or_left_out():
    class Told(Reset):
        text: str = "*" * 10

        @pydantic.field_serializer("token")
        def reveal(self, token):
            return token.get_secret_value()

    assert decoder_for(Told)(to_value(Told(token="a"))) == Told(token="a")
    hidden = create_model("Hidden", token=(SecretStr, Field(exclude=True, alias="key")), n=(int, 1))
    assert to_value(hidden(key="a"), check_each=True) == b'{"n":1}'
    with pytest.raises(InvalidArgumentError, match="its own class"):
        to_value(hidden(key="a").model_copy(update={"n": None}), check_each=True)


def test_the_further_fields_of_a_subclass_follow_pydantic():
    cart = Cart(Gift(discount_cents=5, note="hi"))
    assert decoder_for(Cart)(to_value(cart, check_each=True)) == Cart(Line(discount_cents=5))


async def test_an_object_that_its_class_cannot_read_is_refused_also_when_it_is_repeated():
    placed = make_dataclass("Placed", [("id", int)])
    async with TestBus(bus := connect()) as test:
        test.create_topic("t")
        for _ in range(5):
            with pytest.raises(
                InvalidArgumentError, match=r"Placed, cannot be read by its own class.*\$\.id"
            ):
                await bus.publish("t", placed(None))
            await bus.publish("t", placed(1))
        assert [each.value for each in test.records("t")] == [b'{"id":1}'] * 5


@pytest.mark.parametrize("many", [False, True])
def test_an_outbox_checks_every_value_and_time(db, many):
    placed, outbox = make_dataclass("Placed", [("id", int)]), SqliteOutbox()

    def put(value, time=None):
        if many:
            return outbox.put_many(db, "t", [value], timestamps=[time])
        return outbox.put(db, "t", value, timestamp=time)

    for number in range(5):
        put(placed(number))
    with pytest.raises(InvalidArgumentError, match="its own class"):
        put(placed(None))
    with pytest.raises(InvalidArgumentError, match="looks like seconds"):
        put(b"", 1_800_000_000)
    assert len(outbox.take(db, 100, ())) == 5

"""Django's choices are enums with a metaclass of their own, which msgspec's descriptions do not know."""

from dataclasses import dataclass

import pytest
from django.db.models import IntegerChoices, TextChoices

from holdfast.client.model.encoding import to_value
from holdfast.client.model.handler_errors import PayloadError
from holdfast.client.model.payloads import decoder_for
from holdfast.schemas.python_types import document_of


class State(TextChoices):
    OPEN = "open"
    PAID = "paid"


class Level(IntegerChoices):
    LOW = 1
    HIGH = 3


@dataclass
class Order:
    state: State | None
    levels: dict[State, Level]


def test_an_event_with_choices_is_read_back():
    read = decoder_for(Order)(to_value(Order(State.PAID, {State.OPEN: Level.HIGH})))
    assert read.state is State.PAID
    assert read.levels[State.OPEN] is Level.HIGH
    with pytest.raises(PayloadError, match="lost"):
        decoder_for(Order)(b'{"state": "lost", "levels": {}}')


def test_the_schema_lists_the_choices():
    fields = document_of(Order)["$defs"]["Order"]["properties"]
    assert {"enum": ["open", "paid"]} in fields["state"]["anyOf"]
    assert fields["levels"]["propertyNames"] == {"enum": ["open", "paid"]}
    assert fields["levels"]["additionalProperties"] == {"enum": [1, 3]}


def test_arrow_gives_a_choice_the_type_of_its_value():
    import pyarrow as pa
    from msgspec.inspect import type_info

    from holdfast.integrations.arrow.schemas import from_msgspec

    assert [from_msgspec(type_info(each)) for each in (State, Level)] == [pa.string(), pa.int64()]


def test_a_lone_choice_keeps_its_quotes_with_one_warning_and_its_class_reads_both_forms(caplog):
    class Size(TextChoices):
        BIG = "big"

    forms = [to_value(each) for each in (Size.BIG, Size.BIG, str(Size.BIG))]
    assert forms == [b'"big"', b'"big"', b"big"]
    assert to_value(Level.HIGH) == b"3"
    [warning] = caplog.messages
    assert "Publish str(choice)" in warning
    assert all(decoder_for(kind)(form) is Size.BIG for form in forms for kind in (Size, Size | None))
    with pytest.raises(PayloadError):
        decoder_for(Size)(b"small")

"""Django's choices are enums with a metaclass of their own, which msgspec 0.22 describes as custom types."""

from dataclasses import dataclass

import jsonschema_rs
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


def test_the_schema_allows_only_the_choices():
    is_valid = jsonschema_rs.validator_for(document_of(Order)).is_valid
    assert is_valid({"state": "paid", "levels": {"open": 1, "paid": 3}})
    assert is_valid({"state": None, "levels": {}})
    assert not is_valid({"state": "lost", "levels": {}})
    assert not is_valid({"state": "open", "levels": {"lost": 1}})
    assert not is_valid({"state": "open", "levels": {"open": 2}})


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

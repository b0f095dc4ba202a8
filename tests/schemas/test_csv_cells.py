"""CSV cells take the types of a schema, but only where it refuses their text."""

import io
from decimal import Decimal
from typing import Literal

import msgspec
import pytest

from holdfast.cli.input.csv_cells import CellTypes, field_names
from holdfast.cli.input.events import Fields
from holdfast.cli.input.format_names import InputFormat
from holdfast.cli.input.formats import Reading, from_stream
from holdfast.errors import InvalidArgumentError
from holdfast.schemas.python_types import document_of
from holdfast.schemas.scalars import decimal_schema


def convert(kind, text, separator=",", mark=None):
    schema = document_of(msgspec.defstruct("Row", [("a", kind, None)]))
    return CellTypes(schema, separator, mark).encode({"a": text}).decode()[1:-1].removeprefix('"a":')


@pytest.mark.parametrize(
    ("kind", "cells"),
    [
        (str, {"007": '"007"', "": '""', " true": '" true"'}),
        (int | str | None, {"7": '"7"', "": '""'}),
        (int, {" 007 ": "7", "900.0": "900", "9007199254740993": "9007199254740993", "": "", "1.5": '"1.5"'}),
        (int, {"1_0": '"1_0"', "1.23457E+15": '"1.23457E+15"'}),
        (int | None, {"": "null", "NULL": "null", "-3": "-3", "x": '"x"'}),
        (float, {"12,50": "12.50", "1.250": "1.250", "nan": '"nan"', "1e-3": "0.001"}),
        (int | float, {"1.250": "1.250"}),
        (bool, {"TRUE": "true", "0": "false", "maybe": '"maybe"'}),
        (Literal[1, 2], {"2": "2", "3": '"3"'}),
        (list[int], {"[1, 2]": "[1,2]", "[": '"["', '["a"]': '["a"]'}),
    ],
)
def test_a_cell_takes_the_type_of_its_field(kind, cells):
    assert {text: convert(kind, text) for text in cells} == cells


@pytest.mark.parametrize("kind", [int, float, Decimal, Decimal | None])
@pytest.mark.parametrize(
    ("text", "separator", "mark"),
    [("1.000", ";", None), ("-1.000", "\t", None), ("1,000", ",", None), ("1.000", ",", ",")],
)
def test_an_ambiguous_number_needs_the_decimal_mark(kind, text, separator, mark):
    with pytest.raises(InvalidArgumentError, match=f"^{text} in column 'a' .* --decimal-mark [{text[-4]}]$"):
        convert(kind, text, separator, mark)
    assert abs(Decimal(convert(kind, text, separator, text[-4]).strip('"'))) == 1
    assert convert(str, text, separator, mark) == f'"{text}"'


def test_a_point_in_an_integer_is_ambiguous_even_between_commas():
    with pytest.raises(InvalidArgumentError, match="ambiguous"):
        convert(int, "1.000")


def test_the_refusal_of_an_ambiguous_decimal_names_its_line():
    schema = {"properties": {"price": {"$ref": "#/$defs/Money"}}, "$defs": {"Money": decimal_schema({})}}
    file = io.BytesIO(b"id;price\n1;0.125\n2;1.250\n")
    events = from_stream(file, InputFormat.CSV, Fields(), "input", how=Reading(schema=lambda: schema))
    assert next(events).value == b'{"id":"1","price":"0.125"}'
    with pytest.raises(InvalidArgumentError, match=r"^input line 3: 1\.250 in column 'price'"):
        next(events)


@pytest.mark.parametrize("tags", [("paid", "sent"), (1, 2)])
def test_each_row_takes_the_types_of_its_member_of_a_union(tags):
    paid = msgspec.defstruct("Paid", [("id", int), ("cents", int)], tag=tags[0])
    sent = msgspec.defstruct("Sent", [("id", str)], tag=tags[1], forbid_unknown_fields=True)
    cells = CellTypes(msgspec.to_builtins(document_of(paid | sent), str_keys=True), ",", None)
    for tag, cents, expected in ((tags[0], "9", paid(7, 9)), (tags[1], "", sent("007"))):
        value = cells.encode({"type": str(tag), "id": "007", "cents": cents})
        assert msgspec.json.decode(value, type=paid | sent) == expected
    value = cells.encode({"type": str(tags[1]), "id": "1.250"})
    assert msgspec.json.decode(value, type=paid | sent) == sent("1.250")


class Buyer(msgspec.Struct):
    name: str = ""


class Sale(msgspec.Struct):
    shop: str = ""
    cents: int = 0
    buyer: Buyer | None = None


def publish(commands, file, text, status=0):
    commands.bus.create_topic("sales", partitions=1)
    commands.bus.set_schema("sales", Sale)
    file.write_text(text)
    return commands(f"publish sales --file {file}" + " --key SHOP" * (not status), status=status)


def test_a_column_in_another_letter_case_fills_its_field(commands, tmp_path):
    printed = publish(commands, tmp_path / "sales.csv", "Shop,CENTS,Name\nnorth,900,Ada\n")
    (record,) = commands.bus.replay("sales")
    # Only a nested type has the field `name`, so that column keeps its name.
    assert (record.key, record.value) == (b"north", b'{"shop":"north","cents":900,"Name":"Ada"}')
    assert "warning" not in printed.err


@pytest.mark.parametrize(
    ("text", "cause"),
    [("north,Ada\nsouth,Bob\n", "if the file has no header"), ("Cents,CENTS\n1,2\n", "only in letter case")],
)
def test_a_header_that_does_not_say_which_fields_it_fills_is_refused(commands, tmp_path, text, cause):
    assert cause in " ".join(publish(commands, tmp_path / "sales.csv", text, status=1).err.split())
    assert not list(commands.bus.replay("sales"))


def test_letter_case_matters_where_it_tells_fields_or_columns_apart():
    schema = {"properties": {"id": {}, "ID": {}, "cents": {}}}
    assert field_names(schema, ["ID", "Cents", "cents"], "input") == ["ID", "Cents", "cents"]
    with pytest.raises(InvalidArgumentError, match="column 'Id'"):
        field_names(schema, ["Id"], "input")


@pytest.mark.parametrize(
    "schema",
    [
        True,
        document_of(dict[str, int]),
        {"properties": {"shop": {}}, "additionalProperties": {"type": "integer"}},
        {"properties": {"shop": {}}, "patternProperties": {"^2": {}}},
        {"anyOf": [{"properties": {"shop": {}}}, {"type": "object"}]},
    ],
)
def test_a_schema_that_leaves_names_open_takes_any_header(schema):
    assert field_names(schema, ["2020", "2025"], "input") == ["2020", "2025"]


def test_a_decimal_takes_a_comma_and_stays_text_with_all_its_digits(capsys):
    cells = {"1234567890123456,70": '"1234567890123456.70"', " 1.5": '"1.5"', "": "null", "1,2,": '"1,2,"'}
    assert {text: convert(Decimal | None, text, ";") for text in cells} == cells
    assert convert(Decimal, "1,250", ";", ",") == convert(Decimal, "1.250") == '"1.250"'
    assert not capsys.readouterr().err

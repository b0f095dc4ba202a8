"""Schemas accept what their types publish, refuse what is unsafe, and tell breaking changes from others."""

import enum
import uuid
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import reduce
from operator import or_
from typing import Annotated, Literal, TypeAliasType

import msgspec
import pydantic
import pytest

from holdfast.client.model.encoding import to_value
from holdfast.client.model.handler_errors import PayloadError
from holdfast.client.model.payloads import decoder_for
from holdfast.errors import InvalidArgumentError
from holdfast.schemas.compatibility import compare
from holdfast.schemas.documents import parse, to_text
from holdfast.schemas.normal_form import normal_form
from holdfast.schemas.python_types import document_of
from holdfast.schemas.validator import Validator


def struct(name, fields, tag=None):
    specs = [(key, *spec) if isinstance(spec, tuple) else (key, spec) for key, spec in fields.items()]
    return msgspec.defstruct(name, specs, tag=tag)


def model(name, fields, tag=None):
    return pydantic.create_model(name, **fields, **({"type": (Literal[tag], tag)} if tag else {}))


def plain(name, fields, tag=None):
    specs = [(key, *spec) if isinstance(spec, tuple) else (key, spec) for key, spec in fields.items()]
    return make_dataclass(name, specs + ([("type", Literal[tag], tag)] if tag else []))


def text_of(kind):
    return to_text(document_of(kind))


def can_read(reader, writer):
    return not any(each.breaks for each in compare(normal_form(parse(reader)), normal_form(parse(writer))))


both = pytest.mark.parametrize("make", [struct, model])
Colour = enum.Enum("Colour", "RED GREEN")


@both
def test_a_schema_accepts_what_its_type_publishes(make):
    values = [
        datetime(2026, 1, 2), datetime(2026, 1, 2, tzinfo=UTC), date(2026, 1, 2), time(1, 2), Colour.RED,
        timedelta(days=400, seconds=1.5), timedelta(seconds=-1), timedelta(0), uuid.UUID(int=7), b"ab",
        Decimal("1.50"), Decimal("1E+3"), 1 << 70, 1.0, "é", {1}, (1, "a"), {"a": None},
    ]  # fmt: skip
    for kind, value in [*((type(each), each) for each in values), (dict[int, str], {1: "a"})]:
        event = make("Event", {"field": kind})
        assert Validator(text_of(event)).check(to_value(event(field=value))) is None, value


@pytest.mark.parametrize("make", [struct, model, plain])
@pytest.mark.parametrize(
    ("value", "path", "rule"),
    [
        (b'{"type": "b", "cents": [1, "secret"]}', "/cents/1", "type"),
        (b'{"type": "a", "at": "secret"}', "/at", "format"),
        (b'{"type": "b"}', "", "required"),
        (b'{"cents": []}', "", "required"),
        (b'{"type": "secret"}', "/type", "const"),
        (b"secret\xff", "", "json"),
        (b"", "", "json"),
        pytest.param(b"[" * 100_000, "", "json", id="deep"),
        pytest.param(b"[" + b"1," * 500_000 + b"1]", "", "cost", id="costly"),
    ],
)
def test_a_violation_names_its_place_in_the_tagged_member_and_not_the_value(make, value, path, rule):
    kind = make("A", {"at": datetime}, "a") | make("B", {"cents": list[int]}, "b")
    violation = Validator(text_of(kind)).check(value)
    assert violation[:2] == (path, rule)
    assert "secret" not in str(violation)


@pytest.mark.parametrize(("first", "second"), [(plain, plain), (plain, struct), (struct, struct)])
def test_a_tagged_union_behind_an_alias_has_a_schema_and_a_decoder(first, second):
    one, other = first("A", {"n": int}, "a"), second("B", {"n": int}, "b")
    kind = TypeAliasType("kind", one | other | None)
    decode, validator = decoder_for(kind), Validator(text_of(kind))
    assert decode(b"") is decode(b"null") is None
    for event in (one(1), other(1)):
        assert decode(to_value(event)) == event
        assert validator.check(to_value(event)) is None
    for value in ({"n": 1}, {"n": 1, "type": "c"}, {"n": 1, "type": []}, {"type": "b"}, []):
        assert validator.check(to_value(value))
        with pytest.raises(PayloadError):
            decode(to_value(value))


@pytest.mark.parametrize("use", [decoder_for, document_of])
def test_dataclasses_without_tags_make_no_union(use):
    with pytest.raises(InvalidArgumentError, match="give each a tag"):
        use(plain("A", {"n": int}) | plain("B", {"n": int}))


def test_an_unknown_tag_is_reported_before_the_fields_that_the_known_types_need():
    validator = Validator(text_of(struct("A", {"n": int}, "a") | struct("B", {"n": int}, "b")))
    assert validator.check(b'{"type": "c"}') == ("/type", "const", "the value is not one of 'a', 'b'")


DOUBLING = {str(level): {"allOf": [{"$ref": f"#/$defs/{level + 1}"}] * 2} for level in range(24)} | {"24": {}}


@pytest.mark.parametrize(
    ("document", "reason"),
    [
        ({"items": {"$ref": "#"}}, "recursive"),
        ({"$ref": "#/$defs/0", "$defs": DOUBLING}, "too costly"),
        ({"description": "x" * 200_000}, "bytes, and the limit"),
        ({"anyOf": [{"pattern": str(number)} for number in range(101)]}, "101 different patterns"),
        ({"pattern": "(.{100}){100}"}, "patterns expand"),
        ({"pattern": "a{2900}", "allOf": [{}] * 2_200}, "together"),
        ({"$defs": {str(number): {} for number in range(5_001)}}, "too costly"),
        ({"pattern": "(?=a)"}, "lookaround"),
        ({"type": "text"}, "not valid"),
        ({"properties": 3, "enum": 4, "allOf": "x"}, "not valid"),
        ({"$ref": "#/nothing"}, "does not define"),
        ({"$dynamicRef": "#a"}, "dynamic"),
        ({"items": {"$id": "other"}}, "below its root"),
        ([], "JSON object"),
    ],
)
def test_an_unusable_schema_is_refused_with_the_reason(document, reason):
    with pytest.raises(InvalidArgumentError, match=reason):
        Validator(to_text(document))


NAMES = [f"f{number}" for number in range(40)]


@pytest.mark.parametrize(
    ("member", "value", "rule"),
    [
        ({"items": {"required": NAMES}}, [{}] * 20, "required"),
        ({"items": {"required": NAMES}}, [{}] * 900, "schema"),
        ({"items": {"anyOf": [{"const": name} for name in NAMES[:15]]}}, [0] * 1_900, "schema"),
        ({"allOf": [{"required": NAMES}] * 10}, {"a": "x" * 300_000}, "schema"),
        ({"items": {"multipleOf": 0.01}}, [12.34] * 100_000, "cost"),
        ({"items": {"multipleOf": 0.01}}, [12.34] * 1_000, None),
        ({"items": {"multipleOf": 0.01}}, [1e300] * 1_000, "cost"),
        ({"items": {"dependentRequired": dict.fromkeys(NAMES, NAMES)}}, [{}] * 20_000, "cost"),
        ({}, ["\\", *[0] * 300_000, '"'], "cost"),
        ({}, {"csv": '"' + "1," * 300_000}, None),
    ],
)
def test_only_work_that_would_stall_the_broker_is_left_out(member, value, rule):
    found = Validator(to_text({"anyOf": [member, {"type": "null"}]})).check(to_value(value))
    assert (found and found.rule) == rule


def test_no_schema_reads_a_file(tmp_path):
    other = tmp_path / "other.json"
    other.write_text("{}")
    for document in (
        {"$ref": other.as_uri()},
        {"$schema": other.as_uri()},
        {"$defs": {"a": {"$ref": other.as_uri()}}},
    ):
        with pytest.raises(InvalidArgumentError):
            Validator(to_text(document))


def test_types_that_readers_cannot_use_are_refused():
    for kind in (model("Paid", {"id": int}) | model("Refunded", {"id": int}), bytes, str, "{}", Validator):
        with pytest.raises(InvalidArgumentError, match="the schema"):
            document_of(kind)


@dataclass
class Line:
    cents: int


@dataclass
class LineWithNote:
    cents: int
    note: str = ""


@both
@pytest.mark.parametrize(
    ("old", "new", "readable"),
    [
        ({"a": int}, {"a": int, "b": (str, "")}, True),
        ({"a": int}, {"a": int, "b": str}, False),
        ({"a": int, "b": str}, {"a": int}, True),
        ({"a": int}, {"a": float}, True),
        ({"a": float}, {"a": int}, False),
        ({"a": int}, {"a": int | None}, True),
        ({"a": int | None}, {"a": int}, False),
        ({"a": Literal["x", "y"]}, {"a": Literal["x", "y", "z"]}, True),
        ({"a": Literal["x", "y", "z"]}, {"a": Literal["x", "y"]}, False),
        ({"a": list[Line] | None}, {"a": list[LineWithNote] | None}, True),
        ({"a": dict[str, Line]}, {"a": dict[str, LineWithNote]}, True),
        ({"a": datetime, "b": Decimal}, {"a": datetime, "b": Decimal, "c": (int, 0)}, True),
        ({"a": str}, {"a": datetime}, False),
    ],
)
def test_which_changes_can_read_old_records(make, old, new, readable):
    assert can_read(text_of(make("New", new)), text_of(make("Old", old))) == readable
    other = make("Other", {}, "other")
    assert can_read(text_of(make("A", new, "a") | other), text_of(make("A", old, "a") | other)) == readable


def test_a_schema_in_several_parts_does_not_let_every_change_pass():
    parts = [{"type": "object", "properties": {name: {}}, "required": [name]} for name in "ab"]
    assert not can_read(to_text({"required": ["c"]}), to_text({"allOf": parts}))


def test_a_slow_pattern_limits_only_the_texts_that_it_reads():
    fields = {"slow": {"items": {"pattern": "a([ab]{20}){10}"}}, "fast": {"pattern": "^[ab]+$"}}
    validator = Validator(to_text({"properties": fields}))
    assert validator.check(to_value({"slow": ["a" * 300], "fast": "a" * 500_000})) is None
    assert validator.check(to_value({"slow": ["a" * 300] * 100})).rule == "cost"


@pytest.mark.parametrize("lines", [12, 120])
def test_an_error_in_a_large_union_names_the_field(lines):
    fields = {f"f{number}": (str | None, None) for number in range(12)}
    line = model("Line", fields)
    kinds = [model(f"E{number}", {"lines": list[line], **fields}, f"e{number}") for number in range(10)]
    validator, event = Validator(text_of(reduce(or_, kinds))), kinds[7](lines=[line()] * lines).model_dump()
    assert validator.check(to_value(event | {"type": "other"})).path == "/type"
    event["lines"][9]["f3"] = 1
    assert validator.check(to_value(event))[:2] == ("/lines/9/f3", "type")


def test_a_thorough_check_also_searches_a_union_without_tags():
    validator = Validator(to_text({"anyOf": [{"items": {"required": NAMES}}, {"type": "null"}]}))
    assert validator.check(to_value([{}] * 900), thorough=True)[:2] == ("/0", "required")


def test_tags_can_be_numbers():
    validator = Validator(text_of(struct("A", {"n": int}, 1) | struct("B", {"n": str}, 2)))
    assert validator.check(b'{"type": 2, "n": 1}').path == "/n"


def test_a_model_with_a_wrapping_serializer_is_still_checked():
    class Seen(pydantic.BaseModel):
        at: datetime

        @pydantic.model_serializer(mode="wrap")
        def as_number(self, dump):
            return dump(self) | {"at": self.at.timestamp()}

    validator = Validator(text_of(Seen))
    assert validator.check(to_value(Seen(at=datetime(2026, 1, 2, tzinfo=UTC)))) is None
    assert validator.check(b'{"at": "soon"}').path == "/at"
    assert validator.check(b"{}").rule == "required"


def test_a_pattern_with_a_named_class_is_left_to_the_reader():
    kind = model("Code", {"text": (str, pydantic.Field(pattern=r"^[[:alpha:]\d]+$"))})
    assert Validator(text_of(kind)).check(to_value(kind(text="a٣"))) is None
    assert not can_read(text_of(kind), text_of(model("Code", {"text": str})))


@pytest.mark.parametrize("names", ["x", "xy"])
def test_a_dataclass_has_the_aliases_of_the_model_that_holds_it(names):
    fields = dict.fromkeys(names, Line)
    lower, upper = model("A", fields), model("B", fields | {"__config__": {"alias_generator": str.upper}})
    for kind in (lower, upper):
        value = kind.model_construct(**dict.fromkeys(names, Line(1)))
        assert Validator(text_of(lower | upper)).check(to_value(value)) is None


def test_only_the_same_type_reads_what_a_serializer_wrote():
    old = text_of(
        model("A", {"at": Annotated[datetime, pydantic.PlainSerializer(lambda at: at.timestamp())]})
    )
    assert can_read(text_of(model("A", {"at": datetime})), old)
    assert not can_read(text_of(model("A", {"at": str})), old)
    joined = Annotated[list[str], pydantic.PlainSerializer(lambda items: items[:1])]
    assert not can_read(text_of(model("A", {"at": joined})), text_of(model("A", {"at": int})))


def test_pydantics_own_schema_of_a_tagged_union_changes_like_that_of_one_model():
    def union(**fields):
        members = model("Scanned", {"at": (int, ...), **fields}, "scanned") | model(
            "Delivered", {}, "delivered"
        )
        return Annotated[members, pydantic.Field(discriminator="type")]

    def own(kind):
        return to_text(pydantic.TypeAdapter(kind).json_schema())

    optional = union(scanner=(str | None, None))
    assert can_read(own(optional), own(union()))
    assert can_read(own(list[optional]), own(list[union()]))
    assert can_read(text_of(optional), own(union()))
    assert can_read(own(optional), text_of(union()))
    assert not can_read(own(union(scanner=(str, ...))), own(union()))
    assert not can_read(own(model("Delivered", {}, "delivered")), own(union()))


def test_members_of_one_of_that_share_a_tag_are_not_taken_for_alternatives():
    first = {"type": "object", "properties": {"type": {"const": "a", "default": "a"}}}
    both_fit = {"oneOf": [first, first | {"required": ["n"]}], "discriminator": {"propertyName": "type"}}
    assert "oneOf" in normal_form(both_fit)


def test_a_tagged_union_cannot_read_values_that_may_lack_its_tag():
    a, b = ({"type": "object", "properties": {"type": {"const": tag}}} for tag in "ab")
    union = to_text({"oneOf": [a, b], "discriminator": {"propertyName": "type"}})
    # The value {} fits both members, so the union refuses it.
    for old in (a, {"anyOf": [a, b]}, {"type": "object", "properties": {}}):
        assert not can_read(union, to_text(old))
    assert can_read(union, to_text(a | {"required": ["type"]}))


@pytest.mark.parametrize(
    ("kind", "midnight", "hour_24"),
    [("date-time", b'"2400-01-24T00:24:00Z"', b'"2026-01-02T24:00:00Z"'), ("time", b'"00:24"', b'"24:00"')],
)
def test_a_format_refuses_the_hour_24_which_readers_cannot_decode(kind, midnight, hour_24):
    validator = Validator(to_text({"format": kind}))
    assert validator.check(midnight) is None
    assert validator.check(hour_24).rule == "format"

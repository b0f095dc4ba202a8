"""Converts the values of records into one Arrow column, with exactly one row for each value."""

from __future__ import annotations

import sys
from collections.abc import Callable
from datetime import date, datetime, timedelta
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.json
from msgspec import inspect

from holdfast.common.payload_types import needs_pydantic
from holdfast.errors import InvalidArgumentError
from holdfast.integrations.arrow.schemas import from_json_schema, from_msgspec
from holdfast.text.plain_text import plain

_NATIVE = (
    inspect.NoneType,
    inspect.BoolType,
    inspect.IntType,
    inspect.FloatType,
    inspect.StrType,
    inspect.DateTimeType,
)
_check_json = msgspec.json.Decoder(msgspec.Raw).decode
_to_builtins = partial(
    msgspec.to_builtins,
    builtin_types=(bytes, bytearray, datetime, date, timedelta),
    str_keys=True,
    enc_hook=str,
)


class Converter(NamedTuple):
    """Holds a column's type, the function that builds the column, and how many values to give it at once."""

    type: pa.DataType
    convert: Callable[[list[bytes]], pa.Array]
    step: int = 8192


BINARY = Converter(pa.binary(), partial(pa.array, type=pa.binary()))
JSON = Converter(
    pa.json_(),
    lambda values: pa.array([str(_check_json(v), "utf-8") if v else None for v in values], pa.json_()),
)


def converter_for(kind: Any) -> Converter:
    """Return the converter for a payload type or a ``pyarrow.Schema``.

    Raises:
        InvalidArgumentError: JSON cannot be read into it.
    """
    if kind in (None, bytes, bytes | None):
        return BINARY
    if kind in (str, str | None):
        return Converter(
            pa.string(), lambda values: pa.array([v.decode() or None for v in values], pa.string())
        )
    try:
        return _for_schema(kind) if isinstance(kind, pa.Schema) else _for_type(kind)
    except (TypeError, NameError, RuntimeError) as error:
        raise InvalidArgumentError(f"value: {error}", metadata={"field": "value"}) from error


def describe(error: Exception) -> str:
    """Say in one short line why a value does not fit."""
    text = str(error)
    if (pydantic := sys.modules.get("pydantic")) and isinstance(error, pydantic.ValidationError):
        # The text of pydantic's error quotes the whole value.
        first = error.errors()[0]
        text = f"{'.'.join(map(str, first['loc'])) or 'value'}: {first['msg']}"
    return plain(text[:200])


def _for_type(kind: Any) -> Converter:
    """Decode with the type's own library, so that defaults and validators apply as in a handler."""
    column, decode = _with_pydantic(kind) if needs_pydantic(kind) else _with_msgspec(kind)
    to_tuple = None if needs_pydantic(kind) else _tuple_getter(inspect.type_info(kind))

    def convert(values: list[bytes]) -> pa.Array:
        if to_tuple is not None:
            return pa.array([to_tuple(decode(value)) if value else None for value in values], column)
        return pa.array(_to_builtins([decode(value) if value else None for value in values]), column)

    # In small steps, the decoded objects are freed before the garbage collector visits them.
    return Converter(column, convert, step=256)


def _tuple_getter(kind: inspect.Type) -> Callable[[Any], Any] | None:
    """Return a getter of all fields if Arrow takes them as they are. Tuples convert faster than dicts."""
    if not isinstance(kind, inspect.DataclassType | inspect.StructType) or getattr(kind, "tag_field", None):
        return None
    for field in kind.fields:
        members = field.type.types if isinstance(field.type, inspect.UnionType) else (field.type,)
        may_be_unset = not field.required and field.default is msgspec.NODEFAULT
        if may_be_unset or not all(isinstance(member, _NATIVE) for member in members):
            return None
    # With one name, attrgetter would return no tuple.
    return attrgetter(*(field.name for field in kind.fields)) if len(kind.fields) > 1 else None


def _with_msgspec(kind: Any) -> tuple[pa.DataType, Callable[[bytes], Any]]:
    return from_msgspec(inspect.type_info(kind)), msgspec.json.Decoder(kind).decode


def _with_pydantic(kind: Any) -> tuple[pa.DataType, Callable[[bytes], Any]]:
    from pydantic import TypeAdapter, json_schema  # noqa: PLC0415  (pydantic is optional.)

    class PythonSchema(json_schema.GenerateJsonSchema):
        """Ignores serializers that apply only to JSON, because the values are dumped as Python objects."""

        def ser_schema(self, schema: Any) -> Any:
            return None if schema.get("when_used", "").startswith("json") else super().ser_schema(schema)

    adapter = TypeAdapter(kind)
    validate, dump = adapter.validator.validate_json, adapter.serializer.to_python
    column = from_json_schema(adapter.json_schema(mode="serialization", schema_generator=PythonSchema))
    return column, lambda value: dump(validate(value), by_alias=True)


def _for_schema(schema: pa.Schema) -> Converter:
    parsing = pyarrow.json.ParseOptions(schema, newlines_in_values=True, unexpected_field_behavior="ignore")

    def convert(values: list[bytes]) -> pa.Array:
        # Arrow's parser makes no row of a blank value and two rows of `{}{}`, which would shift all others.
        text = b"\n".join([_check_json(value) for value in values if value])
        if not text:
            return pa.nulls(len(values), pa.struct(schema))
        if not all(value.lstrip().startswith(b"{") for value in values if value):
            raise ValueError("the value is not a JSON object")
        reading = pyarrow.json.ReadOptions(use_threads=False, block_size=len(text) + 1)
        column = pyarrow.json.read_json(pa.BufferReader(text), reading, parsing).to_struct_array()
        # The parser does not check that text is UTF-8.
        column.validate(full=True)
        if len(column) < len(values):
            rows = iter(range(len(column)))
            column = column.take([next(rows) if value else None for value in values])
        return column.combine_chunks()

    # This fails at once if the parser does not support one of the types.
    convert([b"{}"])
    return Converter(pa.struct(schema), convert)

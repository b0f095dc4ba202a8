"""Generates schemas that agree with what pydantic writes and reads, whatever its version."""

# The methods override those of pydantic, which documents them.

from __future__ import annotations

import re
from enum import Flag
from typing import Any

from pydantic import PydanticInvalidForJsonSchema, TypeAdapter
from pydantic.json_schema import GenerateJsonSchema

from holdfast.schemas import scalars
from holdfast.schemas.payload_types import core_fields, is_users_serializer

_NUMBER = {"type": ["string", "number"], "pattern": scalars.DECIMAL}
#: pydantic also reads these forms, so a user's serializer may write them without needing a validator.
_OTHER_FORMS: dict[str, Any] = {
    **dict.fromkeys(("int", "float", "decimal", "time"), _NUMBER),
    **dict.fromkeys(("date", "datetime"), _NUMBER | {"pattern": r"^-?[\d.]+($|-\d\d-\d\d)"}),
    **dict.fromkeys(("str", "uuid"), {"type": "string"}),  # noqa: RUF024  (Each use makes a copy.)
    "timedelta": {"type": ["string", "number"]},
}


def generate(kind: Any, *, legacy: bool) -> dict[str, Any]:
    """Return the schema of a type, or with ``legacy`` the one that release 0.5 began with."""
    generator = GenerateJsonSchema if legacy else _Generator
    return TypeAdapter(kind).json_schema(mode="serialization", schema_generator=generator)


class SchemaPerModel(GenerateJsonSchema):
    """Describes a plain dataclass or ``TypedDict`` again for each model that gives it other names or rules.

    Such a class takes the settings of the model that holds it, but pydantic keeps only its first description.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._first_forms: dict[str, Any] = {}
        self._scopes: list[dict[str, Any]] = [{}]

    def model_schema(self, schema: Any) -> Any:
        own = schema["cls"].__pydantic_core_schema__ if schema["cls"].__pydantic_complete__ else {}
        self._scopes.append({each["ref"]: each for each in own.get("definitions", ())})
        try:
            return super().model_schema(schema)
        finally:
            self._scopes.pop()

    def generate_inner(self, schema: Any) -> Any:
        own = self._scopes[-1].get(schema.get("schema_ref"), schema)
        if own["type"] in ("typed-dict", "dataclass") and "ref" in own:
            names = [field.get("serialization_alias") for owner, _, field in core_fields(own) if owner is own]
            form = (names, own.get("config", {}).get("extra_fields_behavior"))
            if self._first_forms.setdefault(own["ref"], form) != form:
                schema = {key: rule for key, rule in own.items() if key != "ref"}
        return super().generate_inner(schema)


class _Generator(SchemaPerModel):
    #: Counts the enclosing "before" and "wrap" validators, which can convert a value before pydantic does.
    _validators = 0

    def generate_inner(self, schema: Any) -> Any:
        if is_users_serializer(serializer := schema.get("serialization", {})):
            # Drop a field's metadata, which describes the type and not the serializer's output.
            outer = {"ref", "metadata"} if "ref" in schema else set()
            bare = {key: schema[key] for key in schema.keys() - outer - {"serialization"}}
            schema = (
                schema | {"serialization": serializer | {"of": bare}} | ({} if outer else {"metadata": {}})
            )
        converts = schema["type"] in ("function-before", "function-wrap")
        self._validators += converts
        try:
            return super().generate_inner(schema)
        finally:
            self._validators -= converts

    def ser_schema(self, schema: Any) -> Any:
        if (inner := schema.get("of")) is None:
            return None if is_users_serializer(schema) else super().ser_schema(schema)
        while inner["type"] in ("default", "nullable", "function-after"):
            inner = inner["schema"]
        fields = inner["schema"].get("fields") if inner["type"] == "model" else None
        if fields and schema["type"] == "function-wrap" and inner is schema["of"] and not self._validators:
            # The model must read its serializer's output, so the schemas of its fields still apply.
            each = {"serialization": {"type": "function-plain", "function": schema["function"]}}
            fields = {name: field | {"schema": each | field["schema"]} for name, field in fields.items()}
            return self.generate_inner(inner | {"schema": inner["schema"] | {"fields": fields}})
        if inner["type"] in _OTHER_FORMS and not self._validators:
            written = _OTHER_FORMS[inner["type"]] | {scalars.OTHER_FORMS: True}
        else:
            written = super().ser_schema(schema) or {}
        try:
            return {"anyOf": [self.generate_inner(schema["of"]), {scalars.OTHER_FORMS: False} | written]}
        except PydanticInvalidForJsonSchema:  # This class has a JSON form only through its serializer.
            return written

    def field_is_required(self, field: Any, total: bool) -> bool:
        return field["schema"]["type"] != "default" and super().field_is_required(field, total)

    def computed_field_schema(self, schema: Any) -> Any:
        # A computed field gets no rules, because nothing validates it and no reader uses it.
        return {scalars.COMPUTED: True}

    def tagged_union_schema(self, schema: Any) -> Any:
        # Use anyOf, because oneOf would refuse a value that also fits a second member with a loose schema.
        found = super().tagged_union_schema(schema)
        found["anyOf"] = found.pop("oneOf")
        return found

    def dict_schema(self, schema: Any) -> Any:
        keys = schema.get("keys_schema", {"type": "any"})
        found = super().dict_schema(schema | {"keys_schema": {"type": "any"}})
        return found | {"propertyNames": self.generate_inner(keys)}

    def enum_schema(self, schema: Any) -> Any:
        is_flag = issubclass(schema["cls"], Flag)
        return scalars.flag_schema(schema["cls"]) if is_flag else super().enum_schema(schema)

    def str_schema(self, schema: Any) -> Any:
        found = super().str_schema(schema)
        engine = schema.get("regex_engine") or self._config.regex_engine
        if isinstance(pattern := schema.get("pattern"), re.Pattern):
            flags = "".join(flag for flag in "imsx" if pattern.flags & re.RegexFlag[flag.upper()])
            found["pattern"], engine = (flags and f"(?{flags})") + pattern.pattern, "python-re"
        scalars.translate_pattern(found, python_re=engine == "python-re")
        return found

    def float_schema(self, schema: Any) -> Any:
        found = super().float_schema(schema)
        if self._config.ser_json_inf_nan == "strings":
            return {"anyOf": [found, {"enum": ["NaN", "Infinity", "-Infinity"]}]}
        return found

    def decimal_schema(self, schema: Any) -> Any:
        allowed = self._config.config_dict.get("allow_inf_nan")
        return scalars.decimal_schema({"allow_inf_nan": allowed} | schema)

    def date_schema(self, schema: Any) -> Any:
        return _with_time_rules(super().date_schema(schema), schema)

    def time_schema(self, schema: Any) -> Any:
        return _with_time_rules(super().time_schema(schema), schema)

    def datetime_schema(self, schema: Any) -> Any:
        return _with_time_rules(super().datetime_schema(schema), schema)

    def timedelta_schema(self, schema: Any) -> Any:
        return _with_time_rules(super().timedelta_schema(schema), schema)


def _with_time_rules(generated: dict[str, Any], core: Any) -> dict[str, Any]:
    found: dict[str, Any] = {key: generated[key] for key in ("type", "format") if key in generated}
    if found.get("format") in ("date-time", "time"):
        zone = {"aware": True, "naive": False}.get(core.get("tz_constraint"))
        found = scalars.time_schema(found["format"], seconds=False, zone=zone)
    elif found.get("format") == "duration":
        found = scalars.duration_schema(years=True)
    found |= {name: str(core[name]) for name in (*scalars.BOUNDS, "now_op") if name in core}
    scalars.leave_unchecked(found, *scalars.BOUNDS, "now_op")
    return found

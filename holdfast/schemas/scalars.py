"""Describes the times, decimals, flags and texts that msgspec and pydantic read."""

from __future__ import annotations

import re
from enum import Flag, IntFlag
from functools import reduce
from operator import or_
from typing import Any

#: This keyword holds rules of a Python type. Brokers ignore it, but a comparison of two versions does not.
RULES = "x-python"
#: This keyword marks the union member that allows the extra forms which a user's serializer may write. Its
#: value tells whether the type can read those forms without a custom validator.
OTHER_FORMS = "x-other-forms"
#: This keyword marks a field that a type writes, but computes again when it reads.
COMPUTED = "x-computed"

DECIMAL = r"^[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?$"
DECIMAL_OR_NAN = DECIMAL + r"|^[+-]?(s?NaN\d*|Infinity)$"
BOUNDS = {"ge": "minimum", "gt": "exclusiveMinimum", "le": "maximum", "lt": "exclusiveMaximum"}

_DATE = r"\d{4}-\d\d-\d\d"
_LEAP = "(0[48]|[2468][048]|[13579][26])"
_CALENDAR = (
    r"(([1-9]\d{3}|0[1-9]\d\d|00[1-9]\d|000[1-9])-"
    r"((0[1-9]|1[0-2])-(0[1-9]|1\d|2[0-8])|(0[13-9]|1[0-2])-(29|30)|(0[13578]|1[02])-31)"
    rf"|(\d\d{_LEAP}|{_LEAP}00)-02-29)"
)
_HOUR = r"([01]\d|2[0-3])"
_ZONE = rf"([Zz]|[+-]{_HOUR}:?[0-5]\d)"
_SECONDS = r"(:[0-5]\d(\.\d{1,12})?)"
_TIMES = {
    (name, seconds, zone): rf"^{date}{_HOUR}:[0-5]\d{_SECONDS}{'' if seconds else '?'}{end}$"
    for name, date in (("date-time", _DATE + "[Tt ]"), ("time", ""))
    for seconds in (True, False)
    for zone, end in ((True, _ZONE), (False, ""), (None, _ZONE + "?"))
}
_DAYS_AND_TIME = r"(\d{1,9}D)?(T(\d{1,9}H)?(\d{1,9}M)?(\d{1,10}(\.\d{1,12})?[HMS]))?$"
_DURATIONS = {
    False: "^[+-]?P" + _DAYS_AND_TIME,
    True: r"^[+-]?P(\d{1,7}Y)?(\d{1,7}M)?(\d{1,7}W)?" + _DAYS_AND_TIME,
}
#: Maps a format and a pattern to one pattern that checks both, which saves the broker a call into Python.
COMBINED = {(name, pattern): pattern.replace(_DATE, _CALENDAR) for (name, _, _), pattern in _TIMES.items()}
# The format "duration" adds only one rule to the pattern: something must follow the "P".
COMBINED |= {("duration", pattern): pattern.replace("P", r"P\B") for pattern in _DURATIONS.values()}

#: For each escape, these tables give a superset and a subset of the characters that it matches in Python.
_AT_LEAST = {
    r"\d": "0-9\u0660-\U0010ffff",
    r"\w": "0-9A-Z_a-z\xaa-\U0010ffff",
    r"\s": r"\t-\r\x1c-\x20\x85\xa0\u1680\u2028\u2029\u202f\u205f\u3000\u2000-\u200a",
    r"\S": r"\x00-\x08\x0e-\x1f" + "!-\U0010ffff",
}
_AT_MOST = {
    r"\s": r"\x20\t-\r",
    r"\D": r"\x00-/:-\x7f",
    r"\W": r"\x00-/:-@\x5b-\x5e`\x7b-\x7f",
    r"\S": "!-~",
}
_NESTED_CLASS = re.compile(r"\[(?:\^?\]|(?:\\.|[^\\])*?(?:\[|&&|--|~~))")
_ESCAPE_CLASS_OR_END = re.compile(r"\\.|\[\^?\]?(?:\\.|[^\]\\])*+\]|\$", re.DOTALL)


def time_schema(name: str, *, seconds: bool, zone: bool | None) -> dict[str, Any]:
    """Return the schema of a "date-time" or "time". ``zone`` is None if the time zone is optional."""
    rules = {"kind": name, "seconds": seconds or None, "zone": zone}
    return {"type": "string", "format": name, "pattern": _TIMES[name, seconds, zone], RULES: _given(rules)}


def duration_schema(*, years: bool) -> dict[str, Any]:
    """Return the schema of a duration. msgspec reads no years, months or weeks."""
    rules = _given({"kind": "duration", "no years": not years or None})
    return {"type": "string", "format": "duration", "pattern": _DURATIONS[years], RULES: rules}


def decimal_schema(limits: dict[str, Any]) -> dict[str, Any]:
    """Return the schema of a decimal, as a number or as text. The limits have pydantic's names."""
    finite, places = not limits.get("allow_inf_nan"), limits.get("decimal_places")
    digits, step = limits.get("max_digits"), limits.get("multiple_of")
    whole = digits and max(0, digits - (places or 0))
    rules = {"kind": "decimal", "finite": finite or None, "multipleOf": step and float(step)}
    schema: dict[str, Any] = {
        "type": ["string", "number"],
        "pattern": DECIMAL if finite else DECIMAL_OR_NAN,
        RULES: _given(rules | {"maxPlaces": places, "maxDigits": digits, "maxWholeDigits": whole}),
        **{keyword: float(limits[name]) for name, keyword in BOUNDS.items() if name in limits},
    }
    # These patterns match invalid decimals. Repetitions are bounded, so a broker reads only a text's start.
    wrong = {
        r"-[0.]{0,9}[1-9]": limits.get("ge", limits.get("gt", -1)) >= 0,
        r"-?[0.]{1,9}$": limits.get("gt", -1) >= 0,
        rf"-?\d{{0,12}}\.\d{{{places}}}\d{{0,15}}[1-9]0?$": places is not None,
        rf"-?[1-9]\d{{{whole}}}[\d.]{{0,12}}$": whole is not None,
    }
    if patterns := "|".join(pattern for pattern, applies in wrong.items() if applies):
        schema["not"] = {"type": "string", "pattern": f"^({patterns})"}
    return schema


def flag_schema(kind: type[Flag]) -> dict[str, Any]:
    """Return the schema of all combinations of flags. An ``IntFlag`` also keeps unknown bits."""
    if issubclass(kind, IntFlag):
        return {"type": "integer"}
    bits = reduce(or_, (each.value for each in kind.__members__.values()), 0)
    return {"type": "integer", "minimum": 0, "maximum": bits, RULES: {"bits": bits}}


def leave_unchecked(schema: dict[str, Any], *keywords: str) -> None:
    """Move keywords to where only a comparison of versions sees them."""
    if moved := {keyword: schema.pop(keyword) for keyword in keywords if keyword in schema}:
        schema[RULES] = schema.get(RULES, {}) | moved


def translate_pattern(schema: dict[str, Any], *, python_re: bool) -> None:
    r"""Make a pattern match all that it matches in its type. In JSON Schema, ``\w`` means only ASCII."""

    def translate(token: re.Match[str]) -> str:
        if (text := token[0]).startswith("["):
            parts = _AT_MOST if text.startswith("[^") else _AT_LEAST
            return re.sub(r"\\.", lambda escape: parts.get(escape[0], escape[0]), text)
        if text in _AT_LEAST:
            return f"[{_AT_LEAST[text]}]"
        return {"$": r"\n?$", r"\Z": "$"}.get(text, text) if python_re else text

    if "pattern" in schema and RULES not in schema:
        schema[RULES] = {"kind": "pattern", "pattern": schema["pattern"]}
        pattern = schema.pop("pattern")
        # Drop a pattern with nested classes ([[:alpha:]]) or operations on classes, which JSON Schema lacks.
        if not any(_NESTED_CLASS.match(token) for token in _ESCAPE_CLASS_OR_END.findall(pattern)):
            schema["pattern"] = _ESCAPE_CLASS_OR_END.sub(translate, pattern)


def _given(rules: dict[str, Any]) -> dict[str, Any]:
    return {name: rule for name, rule in rules.items() if rule is not None}

"""Checks and converts the names, keys and headers that callers pass."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from numbers import Integral, Real
from typing import TYPE_CHECKING, TypeAlias
from uuid import UUID

from holdfast.common.django_types import is_lazy_text, is_model
from holdfast.errors import InvalidArgumentError
from holdfast.headers import Headers, marks_copy
from holdfast.text.arguments import parsing
from holdfast.text.rates import parse_rate

if TYPE_CHECKING:
    from holdfast.conditions import Condition

logger = logging.getLogger(__name__)

Key: TypeAlias = bytes | str | int | UUID
HeaderValue: TypeAlias = Key
HeadersInput: TypeAlias = Mapping[str, HeaderValue] | Sequence[tuple[str, HeaderValue]] | None

#: Brokers allow a consumer at most this many records in flight.
MAX_IN_FLIGHT = 10_000_000

#: The largest values of protobuf's uint32 and int64.
U32, I64 = (1 << 32) - 1, (1 << 63) - 1

_MAX_IDEMPOTENCY_KEY = 256
_NAME = re.compile(r"[A-Za-z0-9._-]{1,249}")
_PATTERN = re.compile(r"[A-Za-z0-9._*?-]{1,249}")


def check_name(name: object, field: str, *, pattern: bool = False) -> None:
    """Check the name of a topic or a group. With ``pattern``, it may contain ``*`` and ``?``.

    Raises:
        InvalidArgumentError: brokers would refuse the name.
    """
    if not isinstance(name, str) or (_PATTERN if pattern else _NAME).fullmatch(name) is None:
        wildcards = ", or a pattern with * and ?" if pattern else ""
        raise InvalidArgumentError(
            f"{field} must be 1 to 249 letters, digits, '.', '_' or '-'{wildcards}, not {name!r}",
            metadata={"field": field},
        )


def not_a_topic(given: object) -> InvalidArgumentError:
    """Return the error for a publish whose first argument is no name. Other libraries put the value first."""
    return InvalidArgumentError(
        f"topic must be a name, not {type(given).__name__}; the topic comes first, and then the value",
        metadata={"field": "topic"},
    )


def check_count(value: object, field: str, most: int) -> None:
    """Raise ``InvalidArgumentError`` unless the value is a whole number from 1 to ``most``."""
    if not isinstance(value, int) or isinstance(value, bool) or not 1 <= value <= most:
        raise InvalidArgumentError(
            f"{field} must be a whole number from 1 to {most}, not {value!r}", metadata={"field": field}
        )


def to_whole(value: object, field: str, most: int = U32) -> int:
    """Return a whole number from 0 to ``most``, or raise ``InvalidArgumentError`` for any other value."""
    if isinstance(value, bool) or not isinstance(value, int) or value < 0:
        raise InvalidArgumentError(
            f"{field} must be a whole number, 0 or more, not {value!r}", metadata={"field": field}
        )
    if value > most:
        raise InvalidArgumentError(f"{field} is {value}; at most {most}", metadata={"field": field})
    return value


def to_per_second(rate: object, field: str, parse: Callable[[str], int], most: int = U32) -> int:
    """Return a rate like ``to_whole``, and read text such as "600/m" with ``parse``."""
    if isinstance(rate, str):
        with parsing(field):
            rate = parse(rate)
    return to_whole(rate, field, most)


def to_rate(rate: float | str) -> float:
    """Return the records per second of a positive number, or of text such as "100/m"."""
    if isinstance(rate, str):
        with parsing("rate"):
            rate = parse_rate(rate)
    if isinstance(rate, bool) or not isinstance(rate, Real) or not float(rate) > 0:
        raise InvalidArgumentError(
            f"rate must be a positive number of records per second, not {rate!r}", metadata={"field": "rate"}
        )
    return float(rate)


def check_least(limit: int) -> None:
    """Raise ``InvalidArgumentError`` for a limit below 1, with which a read would wait forever."""
    if limit < 1:
        raise InvalidArgumentError(f"limit must be at least 1, not {limit!r}", metadata={"field": "limit"})


def to_key(key: object, field: str = "key") -> bytes:
    """Return a key's bytes. Text is encoded as UTF-8; an integer or a UUID is the same key as its text.

    Raises:
        InvalidArgumentError: the key has another type.
    """
    if isinstance(key, str):
        return _utf8(key, field)
    if isinstance(key, bytes | bytearray | memoryview):
        return bytes(key)
    if isinstance(key, UUID):
        return str(key).encode()
    if isinstance(key, Integral) and not isinstance(key, bool):
        return b"%d" % int(key)
    if is_lazy_text(type(key)):
        return _utf8(str(key), field)
    advice = "; give its pk" if is_model(key) else ""
    raise InvalidArgumentError(
        f"{field} must be bytes, text, an integer or a UUID, not {type(key).__name__}{advice}",
        metadata={"field": field},
    )


def to_idempotency_key(key: Key) -> bytes:
    """Return an idempotency key's bytes, encoded as by ``to_key``.

    Raises:
        InvalidArgumentError: it has another type, is empty, or is too long.
    """
    token = to_key(key, "idempotency_key")
    if not 0 < len(token) <= _MAX_IDEMPOTENCY_KEY:
        raise InvalidArgumentError(
            f"an idempotency key has 1 to {_MAX_IDEMPOTENCY_KEY} bytes, not {len(token)}",
            metadata={"field": "idempotency_key"},
        )
    return token


def to_headers(headers: HeadersInput, extra: Headers | None = None) -> Headers | None:
    """Return headers as pairs, and add those of ``extra`` whose names the caller did not use.

    The marks of a redrive are removed. If a handler passed them on to a new record, all groups except the
    redrive's would skip that record. A route's header is removed too, because the new record is no copy.

    Raises:
        InvalidArgumentError: the headers are not pairs of names and values.
    """
    if not headers:
        return extra
    pairs: Iterable[tuple[str, HeaderValue]] = headers.items() if isinstance(headers, Mapping) else headers
    found: list[tuple[str, bytes]] = []
    for pair in pairs:
        if not isinstance(pair, tuple) or len(pair) != 2 or not isinstance(pair[0], str):
            raise InvalidArgumentError(
                "headers must be a mapping, or pairs, of names and values", metadata={"field": "headers"}
            )
        name, value = pair
        _utf8(name, "headers")
        if marks_copy(name):
            continue
        found.append((name, to_key(value, "headers")))
    if extra:
        names = {name for name, _ in found}
        found += [pair for pair in extra if pair[0] not in names]
    return tuple(found)


def _utf8(text: str, field: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError as error:
        raise InvalidArgumentError(
            f"{field} is not valid Unicode: {error}", metadata={"field": field}
        ) from error


def to_condition(where: str | Condition) -> Condition:
    """Return a caller's condition, and log a warning for each comparison that is probably a mistake."""
    from holdfast.conditions import Condition  # noqa: PLC0415  (an outbox needs no conditions)

    condition = where if isinstance(where, Condition) else Condition(where)
    for warning in condition.warnings:
        logger.warning("%s", warning)
    return condition


def to_condition_text(where: str | Condition | None) -> str:
    """Return the text of a checked condition, or an empty string if there is none."""
    return "" if where is None or where == "" else to_condition(where).text


def to_text(value: object, field: str) -> str:
    """Return an argument that must be text which UTF-8 can encode."""
    if not isinstance(value, str):
        raise InvalidArgumentError(
            f"{field} must be text, not {type(value).__name__}", metadata={"field": field}
        )
    return to_key(value, field).decode()

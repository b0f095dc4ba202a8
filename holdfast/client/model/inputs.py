"""Values, keys and headers as callers may write them."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable, Mapping, Sequence
from numbers import Integral
from typing import TypeAlias
from uuid import UUID

from holdfast.conditions import Condition
from holdfast.errors import InvalidArgumentError
from holdfast.headers import REDRIVE, ROUTE
from holdfast.records import Headers

logger = logging.getLogger(__name__)

Key: TypeAlias = bytes | str | int | UUID
HeaderValue: TypeAlias = Key
HeadersInput: TypeAlias = Mapping[str, HeaderValue] | Sequence[tuple[str, HeaderValue]] | None

#: Records a consumer may have in flight, as brokers see it.
MAX_IN_FLIGHT = 10_000_000

#: The largest numbers of their kinds on the wire.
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
    """
    Raises:
        InvalidArgumentError: it is no whole number from 1 to ``most``.
    """
    if not isinstance(value, int) or isinstance(value, bool) or not 1 <= value <= most:
        raise InvalidArgumentError(
            f"{field} must be a whole number from 1 to {most}, not {value!r}", metadata={"field": field}
        )


def to_whole(value: object, field: str, most: int = U32) -> int:
    """A number as the wire has room for it.

    Raises:
        InvalidArgumentError: it is no whole number from 0 to ``most``.
    """
    if isinstance(value, bool) or not isinstance(value, int) or value < 0:
        raise InvalidArgumentError(
            f"{field} must be a whole number, 0 or more, not {value!r}", metadata={"field": field}
        )
    if value > most:
        raise InvalidArgumentError(f"{field} is {value}; at most {most}", metadata={"field": field})
    return value


def check_least(limit: int) -> None:
    """
    Raises:
        InvalidArgumentError: records up to this ``limit`` are none, and would be waited for without end.
    """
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
    raise InvalidArgumentError(
        f"{field} must be bytes, text, an integer or a UUID, not {type(key).__name__}",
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
    """Headers as pairs; those of ``extra`` are added unless the caller gave the name.

    The marks of a redriven record are left out. They are about that record, and a handler that passes its
    headers on makes another: marked, it would be passed over by all groups but the one of the redrive. The
    header of a route is left out too, because the new record is no copy.

    Raises:
        InvalidArgumentError: not names and values.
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
        if name.startswith(REDRIVE) or name == ROUTE:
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
    """Return a caller's condition, and log a warning for each comparison that cannot be meant."""
    condition = where if isinstance(where, Condition) else Condition(where)
    for warning in condition.warnings:
        logger.warning("%s", warning)
    return condition


def to_condition_text(where: str | Condition | None) -> str:
    """Return the text of a checked condition; empty: there is none."""
    return "" if where is None or where == "" else to_condition(where).text


def to_text(value: object, field: str) -> str:
    """Return an argument that must be text which UTF-8 can encode."""
    if not isinstance(value, str):
        raise InvalidArgumentError(
            f"{field} must be text, not {type(value).__name__}", metadata={"field": field}
        )
    return to_key(value, field).decode()

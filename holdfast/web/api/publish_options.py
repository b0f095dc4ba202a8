"""Applies the query and the headers of a publish request to each of its records."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime
from typing import Annotated, Literal
from urllib.parse import parse_qsl

from fastapi import Request
from pydantic import BaseModel, Field

from holdfast.headers import TRACEPARENT, TRACESTATE
from holdfast.text.arguments import parsing
from holdfast.text.durations import parse_seconds
from holdfast.web.api import json_limits as counting
from holdfast.web.api.bodies import invalid, with_plus
from holdfast.web.api.records import Header, NewRecord
from holdfast.web.api.times import read_due, read_timestamp
from holdfast.web.refusals import check_limit

#: A request's key and headers are copied into each of its records. This limits the total size of the copies.
MAX_COPIED_BYTES = 64 << 20
#: Brokers accept 64 headers in a record by default.
MAX_COPIED_HEADERS = 64 * counting.MAX_RECORDS

_CREDENTIALS = ("authorization", "proxy-authorization", "cookie")
#: Matches a `Prefer` header that asks for an empty answer. Knative's `reply` counts too, because Knative
#: would treat any body as a new event.
_PREFERS_EMPTY = re.compile(r'(^|,)\s*(return\s*=\s*"?minimal"?|reply)\s*($|[,;])', re.IGNORECASE)


class PublishQuery(BaseModel, extra="forbid"):
    """Holds the query parameters of a publish, which apply to each of its records."""

    key: str | None = Field(None, description="Records with the same key keep their order.")
    header: list[Annotated[str, Field(pattern="^[^=]+=")]] = Field([], description="NAME=VALUE")
    keep_header: list[str] = Field([], description="A header of the request to store, if it is present.")
    timestamp: str | None = Field(None, description="Event time with its zone, like 2026-03-01T08:30:00Z.")
    delay: str | None = Field(None, description="Seconds, or like 15m.")
    at: str | None = Field(None, description="Delay until this time, like 2026-03-01T08:30:00Z.")
    name: str | None = Field(None, max_length=256, description="Replaces the delayed record of this name.")
    atomic: bool = Field(False, description="Store all records or none.")
    answer: Literal["json", "empty"] = Field("json", description="`empty` is like `Prefer: return=minimal`.")


def wants_empty_answer(request: Request, query: PublishQuery) -> bool:
    """Tell whether the sender has asked for an answer without a body."""
    return query.answer == "empty" or any(map(_PREFERS_EMPTY.search, request.headers.getlist("prefer")))


def apply_options(
    request: Request, query: PublishQuery, found: Sequence[NewRecord], always_kept: Sequence[str] = ()
) -> None:
    """Set the key, the headers and the times that the request gives for all of its records.

    Args:
        always_kept: headers of the request that are stored even if `keep_header` does not name them.

    Raises:
        InvalidArgumentError: a parameter is not valid, or its copies are too large.
    """
    kept = _kept_headers(request, [*always_kept, *query.keep_header])
    if not request.query_params and not kept:
        return
    # Parse the raw query, because Starlette replaces invalid UTF-8, which could make different keys equal.
    raw = parse_qsl(request.scope["query_string"].decode("latin-1"), encoding="latin-1")
    keys = [text.encode("latin-1") for name, text in raw if name == "key"]
    if len(keys) > 1:
        raise invalid("key", "is given more than once")
    pairs = [text.encode("latin-1").partition(b"=") for name, text in raw if name == "header"]
    added = [Header(name.decode(errors="replace"), value_base64=value) for name, _, value in pairs]
    _check_copies(keys, added + kept, found)
    timestamp = None if query.timestamp is None else _parse_timestamp(query.timestamp)
    delay, at = _parse_when(query)
    if query.name is not None and len(found) > 1:
        raise invalid("name", "names one record, and this request has several")
    for record in found:
        if keys:
            record.key, record.key_base64 = None, keys[0]
        if added or kept:
            _add_headers(record, added, kept)
        if delay is not None or at is not None:
            record.delay, record.at = delay, at
        if query.name is not None:
            record.name = query.name
        record.timestamp = timestamp or record.timestamp


def _kept_headers(request: Request, asked: Sequence[str]) -> list[Header]:
    names = {name.strip().lower() for each in asked for name in each.split(",")}
    if secret := names.intersection(_CREDENTIALS):
        raise invalid(
            "keep_header", f"must not name {min(secret)}, because consumers could use its credentials"
        )
    return [
        Header(name, value_base64=text.encode("latin-1"))
        for name, text in request.headers.items()
        if name in names
    ]


def _check_copies(keys: Sequence[bytes], headers: Sequence[Header], found: Sequence[NewRecord]) -> None:
    check_limit("copied headers", len(headers) * len(found), MAX_COPIED_HEADERS)
    size = sum(map(len, keys)) + sum(len(each.name) + len(each.value_base64 or b"") for each in headers)
    check_limit("bytes of copied keys and headers", size * len(found), MAX_COPIED_BYTES)


def _add_headers(record: NewRecord, added: list[Header], kept: list[Header]) -> None:
    """Add the query's headers to a record, and those headers of the request that it does not have yet."""
    own = record.headers or []
    headers = ([Header(name, text) for name, text in own.items()] if isinstance(own, dict) else own) + added
    taken = {header.name for header in headers}
    if TRACEPARENT in taken:
        # The record has its own trace, to which the request's tracestate does not belong.
        taken.add(TRACESTATE)
    record.headers = headers + [header for header in kept if header.name not in taken]


def _parse_timestamp(text: str) -> datetime:
    with parsing("timestamp"):
        return read_timestamp(with_plus(text))


def _parse_when(query: PublishQuery) -> tuple[float | None, datetime | None]:
    """Return the delay in seconds or the due time, if the query gives one."""
    if query.delay is not None and query.at is not None:
        raise invalid("delay", "cannot be given together with at")
    if query.at is not None:
        with parsing("at"):
            return read_due(with_plus(query.at))
    with parsing("delay"):
        delay = None if query.delay is None else parse_seconds(query.delay)
    if delay is not None and delay < 0:
        raise invalid("delay", "must not be negative")
    return delay, None

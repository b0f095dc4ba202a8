"""Applies the query and the headers of a publish request to each of its records."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Annotated, Literal
from urllib.parse import parse_qsl

from fastapi import Request
from pydantic import BaseModel, Field

from holdfast.headers import TRACEPARENT, TRACESTATE
from holdfast.text.durations import parse_duration_us
from holdfast.web.api import counting
from holdfast.web.api.bodies import invalid, parse_time
from holdfast.web.api.records import Header, NewRecord
from holdfast.web.refusals import check_limit

#: The key and the headers of a request are copied into each record. This bounds all copies together.
MAX_COPIED_BYTES = 64 << 20
#: Brokers accept 64 headers in a record by default.
MAX_COPIED_HEADERS = 64 * counting.MAX_RECORDS

_CREDENTIALS = ("authorization", "proxy-authorization", "cookie")
#: Knative sends `reply`, and takes an answer that is neither empty nor an event for a failure.
_PREFERS_EMPTY = re.compile(r'(^|,)\s*(return\s*=\s*"?minimal"?|reply)\s*($|[,;])', re.IGNORECASE)


class PublishQuery(BaseModel, extra="forbid"):
    """Holds the query parameters of a publish, which apply to each of its records."""

    key: str | None = Field(None, description="Records with the same key keep their order.")
    header: list[Annotated[str, Field(pattern="^[^=]+=")]] = Field([], description="NAME=VALUE")
    keep_header: list[str] = Field([], description="A header of the request to store, if it is present.")
    timestamp: str | None = Field(None, description="Event time.", json_schema_extra={"format": "date-time"})
    delay: str | None = Field(
        None, pattern=r"^[0-9]{1,9}(\.[0-9]{1,6})?(ms|s|m|h|d)?$", description="Seconds, or like 15m."
    )
    at: str | None = Field(None, description="Delay until then.", json_schema_extra={"format": "date-time"})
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
    # Starlette replaces bytes that are not UTF-8, which would make different keys equal.
    raw = parse_qsl(request.scope["query_string"].decode("latin-1"), encoding="latin-1")
    keys = [text.encode("latin-1") for name, text in raw if name == "key"]
    if len(keys) > 1:
        raise invalid("key", "is given more than once")
    pairs = [text.encode("latin-1").partition(b"=") for name, text in raw if name == "header"]
    added = [Header(name.decode(errors="replace"), value_base64=value) for name, _, value in pairs]
    _check_copies(keys, added + kept, found)
    timestamp = None if query.timestamp is None else parse_time(query.timestamp, "timestamp")
    at = None if query.at is None else parse_time(query.at, "at")
    delay = None if query.delay is None else _parse_delay(query.delay)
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
        # The request's state belongs to another trace.
        taken.add(TRACESTATE)
    record.headers = headers + [header for header in kept if header.name not in taken]


def _parse_delay(text: str) -> float:
    return float(text) if text[-1].isdigit() else parse_duration_us(text) / 1e6

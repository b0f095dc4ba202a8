"""Counts the parts of a JSON body before they become objects, which take many times the body's memory.

msgspec checks the length of a list only after it has built the list. So a first pass decodes the body into
types that keep nothing, and stops at the first part beyond a limit.
"""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass

from msgspec import Raw, Struct

from holdfast.web.api.bodies import decode
from holdfast.web.refusals import check_limit

MAX_RECORDS = 100_000
MAX_HEADERS = 1_000_000
#: Beyond ``MAX_HEADERS``, a body may have one header per this many bytes, so `--max-body` raises the limit.
_BYTES_PER_HEADER = 12
#: This is far above the 64 headers of a record that brokers accept by default.
MAX_HEADERS_OF_RECORD = 10_000
#: This limit is about twice the number of JSON strings in the largest valid request to settle records.
MAX_STRINGS = 200_000


@dataclass(slots=True)
class _Tally:
    body_bytes: int
    records: int = 0
    headers: int = 0
    headers_of_record: int = 0

    def add_record(self) -> None:
        self.records += 1
        self.headers_of_record = 0
        check_limit("records", self.records, MAX_RECORDS)

    def add_header(self) -> None:
        self.headers += 1
        self.headers_of_record += 1
        check_limit("headers", self.headers, max(MAX_HEADERS, self.body_bytes // _BYTES_PER_HEADER))
        check_limit("headers in one record", self.headers_of_record, MAX_HEADERS_OF_RECORD)


_tally = ContextVar[_Tally]("tally")


class _Name:
    """Stands for every key of an object, so that its dictionary never has more than one entry."""


_NAME = _Name()


class _Header(Struct, gc=False):
    def __post_init__(self) -> None:
        _tally.get().add_header()


class _Event(Struct, gc=False):
    def __post_init__(self) -> None:
        _tally.get().add_record()


class _Record(_Event):
    headers: dict[_Name, Raw] | list[_Header] | None = None


class _Batch(Struct):
    records: list[_Record]


def has_few_objects(body: bytes) -> bool:
    """Tell at a glance that a body cannot hold too many records."""
    return body.count(b"{") <= MAX_RECORDS + 1


def check_batch(body: bytes) -> None:
    """Refuse a batch with too many records or headers."""
    _count(body, _Batch, _Tally(len(body)))


def split_events(body: bytes, *, is_batch: bool) -> list[bytes]:
    """Return the text of each CloudEvent in a body, unless it has too many events or attributes."""
    events = [body]
    if is_batch:
        _count(body, list[_Event], _Tally(len(body)))
        events = [bytes(event) for event in decode(body, list[Raw])]
    tally = _Tally(len(body))
    for event in events:
        _count(event, dict[_Name, Raw], tally)
        tally.add_record()
    return events


def check_strings(body: bytes) -> None:
    """Refuse a body with too many strings. That bounds each list whose items must hold a string."""
    unescaped = body.replace(b"\\\\", b"")
    check_limit("strings", (unescaped.count(b'"') - unescaped.count(b'\\"')) // 2, MAX_STRINGS)


def _count(body: bytes, shape: type, tally: _Tally) -> None:
    def count_name(*_: object) -> _Name:
        tally.add_header()
        return _NAME

    _tally.set(tally)
    decode(body, shape, count_name)

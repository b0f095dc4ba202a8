"""Holds replayed records whose values are decoded into a type, or that have a bookmark."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property
from typing import Any

from holdfast.client.model.bookmark import Bookmark, BookmarkAfter
from holdfast.client.model.handler_errors import PayloadError
from holdfast.client.model.payloads import Decoder
from holdfast.client.model.types import Batch, Record


class ReplayedRecord(Record):
    """Holds a record of a replay that may give bookmarks."""

    _bookmark_after: BookmarkAfter | None = None

    @property
    def bookmark(self) -> Bookmark:
        """Return the position after this record."""
        return super().bookmark if self._bookmark_after is None else self._bookmark_after(self.offset)


class TypedRecord(ReplayedRecord):
    """Holds a record of a replay with ``payload=``. Its ``value`` is still the stored bytes."""

    _decode: Decoder

    @cached_property
    def payload(self) -> Any:
        """Decode the value on first use, as for a handler that takes the replay's type."""
        try:
            return self._decode(self.value)
        except PayloadError as error:
            raise PayloadError(f"{self.topic}[{self.partition}]@{self.offset}: {error}") from error


def records_of(batch: Batch, decode: Decoder | None) -> Iterator[Record]:
    """Return the records of a batch, as typed records if there is a decoder."""
    records = batch.records() if decode is None else _typed_records(batch, decode)
    return records if batch.bookmark_after is None else _with_bookmarks(records, batch.bookmark_after)


def _with_bookmarks(records: Iterator[Record], bookmark_after: BookmarkAfter) -> Iterator[Record]:
    for record in records:
        marked = record if isinstance(record, ReplayedRecord) else tuple.__new__(ReplayedRecord, record)
        marked._bookmark_after = bookmark_after
        yield marked


def _typed_records(batch: Batch, decode: Decoder) -> Iterator[Record]:
    for record in batch.records():
        typed = tuple.__new__(TypedRecord, record)
        typed._decode = decode
        yield typed

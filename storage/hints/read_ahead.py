"""Decides when a read of LMDB asks the kernel first, and how far a scan reads ahead."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any, Protocol

import lmdb

from holdfast.storage import pieces
from holdfast.storage.hints.faults import FaultWatch
from holdfast.storage.hints.locator import Locator
from holdfast.storage.hints.page_cache import PageCache
from holdfast.storage.port import WHOLE, Place, Table

#: These tables hold records, so one row that is read page by page can take hundreds of reads.
_WITH_RECORDS = frozenset((Table.JOURNAL, Table.DELAYED))
#: A scan of other tables reads this many rows before it looks ahead, because most scans are short.
_FIRST_ROWS = 32
#: A scan checks for cold data after this many rows. After a miss, it looks up to ``_MOST_ROWS`` ahead.
_UNCHECKED_ROWS, _MOST_ROWS = 256, 8_192
_JOURNAL, _INDEX = Table.JOURNAL, Table.INDEX


class File(Protocol):
    """Lists what hints need of an ``environment.Environment``."""

    env: Any
    pieces: Any
    page_size: int
    page_cache: PageCache | None
    faults: FaultWatch


class ReadAhead:
    """Implements the methods of ``Reader`` that concern the cache. ``lmdb_view.View`` sets the attributes."""

    __slots__ = ("_cursor", "_dbs", "_environment", "_get", "_located")

    _cursor: Callable[..., Any]
    _get: Callable[..., Any]
    _dbs: dict[Table, Any]
    _environment: File
    _located: Locator | None

    def is_cached(self, table: Table, key: bytes, start: int = 0, length: int = WHOLE) -> bool:
        environment = self._environment
        if environment.page_cache is None:
            return True
        faults = environment.faults
        if faults.rows_to_ask <= 0 and (table is not _JOURNAL or length <= pieces.SIZE):
            # A cold index row costs no more than a touch, so the next call may notice its fault.
            if table is not _INDEX:
                self._touch(table, key, start)
            if not faults.is_alert():
                return True
        return self._count_cached(table, [(key, start, length)]) > 0

    def cached_rows(self, table: Table, start: bytes, rows: int) -> int:
        if not self._is_alert():
            return rows
        cached = self._locator().scan(table, start, rows, values=True, loads=False)
        self._environment.faults.note(cached, missed=not cached)
        return cached

    def load(self, table: Table, places: Iterable[Place]) -> int:
        if self._environment.page_cache is None:
            return sum(1 for _ in places)
        return self._locator().load(table, places)

    def _is_alert(self) -> bool:
        return self._environment.page_cache is not None and self._environment.faults.is_alert()

    def _count_cached(self, table: Table, places: list[Place]) -> int:
        cached = self._locator().count_cached(table, places)
        self._environment.faults.note(cached, missed=cached < len(places))
        return cached

    def _touch(self, table: Table, key: bytes, start: int) -> None:
        """Let LMDB find a row. That reads only the first page of a value, which faults if it is cold."""
        number = start // pieces.SIZE
        try:
            if not (number and self._cursor(self._environment.pieces).set_key(pieces.key_of(key, number))):
                self._cursor(self._dbs[table]).set_key(key)
        except lmdb.Error:
            return  # The read that follows reports the error.

    def _forward(self, table: Table, cursor: Any, *, values: bool) -> Iterator[Any]:
        """Iterate from a cursor's row on, and load the next rows whenever the cached ones end."""
        rows: Iterator[Any] = cursor.iternext(True, values)
        if self._environment.page_cache is None:
            return rows
        return chain.from_iterable(self._runs(table, cursor, rows, values))

    def _runs(self, table: Table, cursor: Any, rows: Iterator[Any], values: bool) -> Iterator[Iterator[Any]]:
        always_asks, ahead = values and table in _WITH_RECORDS, _FIRST_ROWS
        yield islice(rows, self._prepare(table, bytes(cursor.key()), ahead, values) if always_asks else ahead)
        # The cursor rests on the last row that was read, and has no key at the end of the table.
        while last := bytes(cursor.key()):
            if always_asks or self._is_alert():
                ahead = min(4 * ahead, _MOST_ROWS)
                yield islice(rows, self._prepare(table, last + b"\x00", ahead, values))
            else:
                yield islice(rows, _UNCHECKED_ROWS)

    def _prepare(self, table: Table, start: bytes, rows: int, values: bool) -> int:
        """Return the number of cached rows from ``start`` on, after loading some if there is none."""
        locator = self._locator()
        cached = locator.scan(table, start, rows, values=values, loads=False)
        self._environment.faults.note(cached, missed=not cached)
        return cached or locator.scan(table, start, rows, values=values, loads=True)

    def _locator(self) -> Locator:
        if self._located is None:
            environment, get = self._environment, self._get
            assert environment.page_cache is not None
            pages = environment.env.info()["last_pgno"] + 1
            self._located = Locator(
                environment.page_cache, lambda name: bytes(get(name, b"")), environment.page_size, pages
            )
        return self._located

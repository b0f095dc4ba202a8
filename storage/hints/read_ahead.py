"""Decides when a read of LMDB asks the kernel first, and how far a scan reads ahead."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from time import perf_counter
from typing import Any, Protocol

import lmdb

from holdfast.storage import pieces
from holdfast.storage.hints import small_batches
from holdfast.storage.hints.faults import FaultWatch
from holdfast.storage.hints.locator import Locator, Trees
from holdfast.storage.hints.page_cache import PageCache
from holdfast.storage.hints.ranges import Ranges
from holdfast.storage.port import WHOLE, Place, Table

#: These tables hold records, so one row that is read page by page can take hundreds of reads.
_WITH_RECORDS = frozenset((Table.JOURNAL, Table.DELAYED))
#: A scan of other tables reads this many rows before it looks ahead, because most scans are short.
_FIRST_ROWS = 32
#: A scan checks for cold data after this many rows. After a miss, it looks up to ``_MOST_ROWS`` ahead.
_UNCHECKED_ROWS, _MOST_ROWS = 256, 8_192
#: A retry row takes up to a page, and a scan of them ends with its partition or its step.
_MOST_RETRY_ROWS = 512
#: No disk answers sooner, so a quicker touch needs no count of faults, which costs as much as the touch.
_QUICKEST_READ_S = 10e-6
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

    __slots__ = ("_cursor", "_dbs", "_environment", "_get", "_trees")

    _cursor: Callable[..., Any]
    _get: Callable[..., Any]
    _dbs: dict[Table, Any]
    _environment: File
    _trees: Trees | None

    def is_cached(self, table: Table, key: bytes, start: int = 0, length: int = WHOLE) -> bool:
        environment = self._environment
        if environment.page_cache is None:
            return True
        faults = environment.faults
        # A cold index row costs no more than a touch, so it is enough if the next call notices its fault.
        if (
            faults.rows_to_ask <= 0
            and (table is _INDEX or self._touch(table, key, start, length))
            and not faults.is_alert()
        ):
            return True
        cached = self._locator().count_cached(table, [(key, start, length)])
        faults.note(cached, missed=not cached)
        return cached > 0

    def cached_rows(self, table: Table, start: bytes, rows: int) -> int:
        if not self._is_alert():
            return rows
        cached = self._locator().scan(table, start, rows, values=True)
        self._environment.faults.note(cached, missed=not cached)
        return cached

    def load(self, table: Table, places: Iterable[Place]) -> int:
        if self._environment.page_cache is None:
            return sum(1 for _ in places)
        locator = self._locator(loads=True)
        return small_batches.load(locator, iter(places)) if table is _JOURNAL else locator.load(table, places)

    def _is_alert(self) -> bool:
        return self._environment.page_cache is not None and self._environment.faults.is_alert()

    def _count_readable(self, places: list[Place]) -> int:
        """Count the first batches that are cached, and wait for at most one batch's first page to learn that.

        The kernel is asked about a sample. A touch of each small batch then finds a cold entry that the
        sample has missed, before LMDB reads all pages of that entry. A touch costs a tenth of a question.
        """
        watch, locator = self._environment.faults, self._locator()
        cached = small_batches.count_likely_cached(locator, places)
        touch, count_faults, begun = self._cursor(self._dbs[_JOURNAL]).set_key, watch.count, watch.begun
        faults = count_faults()
        for at, place in enumerate(islice(places, cached)):
            key, start, length = place
            if start + length > small_batches.SMALL_ENTRY:
                continue  # This batch was located, and may not need its entry's first page.
            began = perf_counter()
            touch(key)
            has_waited = perf_counter() - began > _QUICKEST_READ_S and count_faults() != faults
            if (has_waited or key in begun) and not locator.count_cached(_JOURNAL, [place]):
                if has_waited:
                    begun.append(key)
                cached = at
                break
            if has_waited:
                cached = at + 1
                break
        watch.note(cached, missed=cached < len(places))
        return cached

    def _touch(self, table: Table, key: bytes, start: int, length: int) -> bool:
        """Let LMDB find a row, which reads only its first page. Tell whether that proves enough.

        It proves too little for a large whole row, and for a value of unknown length.
        """
        first, last = start // pieces.SIZE, (start + length) // pieces.SIZE if table is _JOURNAL else 0
        try:
            if not last:
                self._cursor(self._dbs[table]).set_key(key)
                return True
            if length >= WHOLE:
                return False
            # A neighbouring batch may have brought the outer pieces into memory, so try one in between.
            middle = pieces.key_of(key, (first + last + 1) // 2)
            return bool(self._cursor(self._environment.pieces).set_key(middle))
        except lmdb.Error:
            return True  # The read that follows reports the error.

    def _forward(self, table: Table, cursor: Any, *, values: bool) -> Iterator[Any]:
        """Iterate from a cursor's row on, and load the next rows whenever the cached ones end."""
        rows: Iterator[Any] = cursor.iternext(True, values)
        if self._environment.page_cache is None:
            return rows
        return chain.from_iterable(self._runs(table, cursor, rows, values))

    def _runs(self, table: Table, cursor: Any, rows: Iterator[Any], values: bool) -> Iterator[Iterator[Any]]:
        always_asks, ahead = values and table in _WITH_RECORDS, _FIRST_ROWS
        most = _MOST_RETRY_ROWS if table is Table.RETRIES else _MOST_ROWS
        yield islice(rows, self._prepare(table, bytes(cursor.key()), ahead, values) if always_asks else ahead)
        # The cursor rests on the last row that was read, and has no key at the end of the table.
        while last := bytes(cursor.key()):
            if always_asks or self._is_alert():
                ahead = min(4 * ahead, most)
                yield islice(rows, self._prepare(table, last + b"\x00", ahead, values))
            else:
                yield islice(rows, _UNCHECKED_ROWS)

    def _prepare(self, table: Table, start: bytes, rows: int, values: bool) -> int:
        """Return the number of cached rows from ``start`` on, after loading some if there is none."""
        cached = self._locator().scan(table, start, rows, values=values)
        self._environment.faults.note(cached, missed=not cached)
        return cached or self._locator(loads=True).scan(table, start, rows, values=values)

    def _locator(self, *, loads: bool = False) -> Locator:
        file, get = self._environment, self._get
        assert file.page_cache is not None
        if self._trees is None:
            self._trees = Trees(lambda name: bytes(get(name, b"")), file.env.info()["last_pgno"] + 1)
        return Locator(self._trees, Ranges(file.page_cache, file.page_size, self._trees.pages, loads=loads))

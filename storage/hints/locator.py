"""Turns rows into ranges of the file, to ask whether they are cached or to have them read."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from itertools import islice

import lmdb

from holdfast.storage import pieces
from holdfast.storage.hints.layout import MISREAD, PAGE_HEADER, LayoutError, Overflow, Tree
from holdfast.storage.hints.page_cache import MAX_RANGE, PageCache
from holdfast.storage.port import FOR_DELETION, WHOLE, Place, Table

logger = logging.getLogger(__name__)

#: One load reads about this many bytes, which a cloud volume does in 4 ms. Other reads queue behind them.
LOAD_BYTES = 512 << 10
#: A separate read counts as at least this many bytes, because disks limit their operations too.
_READ_BYTES = 32 << 10
#: Ranges with a smaller gap are read as one. The gap often holds what the reader needs next, such as the
#: records of the topic's other partitions.
_GAP_BYTES = 80 << 10
#: A load looks no further ahead than this many bytes, even if they are all cached.
_SIGHT_BYTES = 4 << 20
#: A load first looks at this many rows, and then at four times as many in each further round.
_FIRST_ROWS = 16

_UNKNOWN = (*MISREAD, OSError, lmdb.Error)


class _NotCachedError(Exception):
    """Ends a question at the first range that is not cached."""


class Locator:
    """Answers for one transaction. Whatever it cannot locate counts as cached, so LMDB simply reads it.

    A write transaction gets the answers for the last commit. Its own changes are in memory anyway.

    Args:
        record: returns a table's row in LMDB's main table.
        pages: the number of pages in use. No hint goes beyond them.
    """

    def __init__(self, file: PageCache, record: Callable[[bytes], bytes], page_size: int, pages: int) -> None:
        self._file, self._record, self._page_size = file, record, page_size
        self._end = pages * page_size
        self._trees: dict[Table | None, Tree] = {}
        #: These fields describe the running call. With ``_loads``, missing ranges are collected and read.
        self._loads = False
        self._missing: list[tuple[int, int]] = []
        self._cost = self._seen = self._gap = 0

    def count_cached(self, table: Table, places: list[Place]) -> int:
        """Count the first places that can be read without the disk."""
        self._begin(loads=False)
        done = 0
        try:
            for done, place in enumerate(places):  # noqa: B007  (the handler needs it)
                self._need_row(table, *place)
        except _NotCachedError:
            return done
        except _UNKNOWN:
            logger.debug("a row of table %s cannot be located", table.value, exc_info=True)
        return len(places)

    def load(self, table: Table, places: Iterable[Place]) -> int:
        """Read the first places, up to about ``LOAD_BYTES`` but at least one, and return their number."""
        self._begin(loads=True)
        places, done, size = iter(places), 0, _FIRST_ROWS
        while not self._is_full and (group := list(islice(places, size))):
            try:
                done += (loaded := self._load_group(table, group))
            except _UNKNOWN:
                return done + len(group)
            if loaded < len(group):
                break
            size *= 4
        return done

    def scan(self, table: Table, start: bytes, rows: int, *, values: bool, loads: bool) -> int:
        """Count the rows from ``start`` on that are cached, up to about ``rows``; ``loads`` reads some."""
        self._begin(loads=loads)
        done = 0
        try:
            for more in self._scan(table, start, rows, WHOLE if values else FOR_DELETION):
                done += more
            self._read_missing()
        except _NotCachedError:
            return done
        except _UNKNOWN:
            return rows
        return max(done, 1)

    def _begin(self, *, loads: bool) -> None:
        self._loads, self._missing, self._cost, self._seen = loads, [], 0, 0
        self._gap = _GAP_BYTES

    @property
    def _is_full(self) -> bool:
        return self._cost >= LOAD_BYTES or self._seen >= _SIGHT_BYTES

    def _tree(self, table: Table | None) -> Tree:
        """Return the tree of a table, or with None that of the pieces."""
        if table not in self._trees:
            self._trees[table] = Tree(self._record(pieces.TABLE if table is None else table.value.encode()))
        return self._trees[table]

    # -- rows ---------------------------------------------------------------

    def _load_group(self, table: Table, places: list[Place]) -> int:
        """Read the leaves side by side, and then the values, whose places only the leaves know."""
        tree, last, done = self._tree(table), None, 0
        if places[0][2] == FOR_DELETION:
            self._gap = _READ_BYTES  # Nobody needs the gaps, so read only those that cost less than a read.
        for done, (key, _, _) in enumerate(places, 1):  # noqa: B007  (it is used below)
            if (link := tree.link(key, self._page)) is not last and link is not None:
                last = link
                self._need(link.number, self._page_size)
                if self._is_full:
                    break
        self._read_missing()
        for at, place in enumerate(places[:done], 1):
            if self._need_row(table, *place) and self._is_full:
                done = at
                break
        self._read_missing()
        return done

    def _scan(self, table: Table, start: bytes, rows: int, length: int) -> Iterator[int]:
        """Go through the next leaves and their values, and yield the numbers of the rows that are covered."""
        tree = self._tree(table)
        leaf = tree.leaf(start, self._page)
        leaves = 0 if leaf is None else rows // len(leaf) + 2
        if self._loads and leaf is not None:
            leaves = 1 + self._load_leaves(tree, leaf.high, leaves - 1)
        for _ in range(leaves):
            if (leaf := tree.leaf(start, self._page)) is None:
                break
            first, start = leaf.first_from(start), leaf.high
            if not leaf.has_overflow:
                yield len(leaf) - first
                continue
            for row in range(first, len(leaf)):
                if (value := leaf.overflow(row)) is not None:
                    self._need_value(table, leaf.key(row), value, 0, length)
                yield 1
                if value is not None and self._is_full:
                    return
        if leaf is None:
            yield rows  # The table ends here, apart from rows that are not committed and so are in memory.

    def _load_leaves(self, tree: Tree, start: bytes, most: int) -> int:
        """Read the leaves from a key on, and return how many may be visited."""
        done = 0
        while done < most and not self._is_full:
            done += 1
            if (link := tree.link(start, self._page)) is None:
                break
            self._need(link.number, self._page_size)
            start = link.high
        self._read_missing()
        return done

    def _need_row(self, table: Table, key: bytes, start: int, length: int) -> bool:
        """Note what a read of a row needs, and tell whether that is more than its leaf."""
        value = self._tree(table).overflow(key, self._page)
        if value is not None:
            self._need_value(table, key, value, start, length)
        return value is not None

    def _need_value(self, table: Table, key: bytes, value: Overflow, start: int, length: int) -> None:
        for part in self._parts(table, key, value, start, length or WHOLE):
            # LMDB reads a value's first page to delete it, and py-lmdb touches all pages to return a slice.
            self._need(part.page, PAGE_HEADER + (0 if length == FOR_DELETION else part.size))

    def _parts(self, table: Table, key: bytes, head: Overflow, start: int, length: int) -> Iterator[Overflow]:
        if table is not Table.JOURNAL or head.size != pieces.SIZE:
            yield head
            return
        first = start // pieces.SIZE
        for number in range(first, (min(start + length, MAX_RANGE) - 1) // pieces.SIZE + 1):
            part = self._tree(None).overflow(pieces.key_of(key, number), self._page) if number else head
            if part is None:
                return
            yield part._replace(size=min(part.size, pieces.SIZE))

    # -- ranges -------------------------------------------------------------

    def _page(self, number: int) -> bytes:
        if self._need(number, self._page_size):
            self._read_missing()
        return self._file.read(number * self._page_size, self._page_size)

    def _need(self, page: int, length: int) -> bool:
        """Note a range that begins with a page, and tell whether it is missing from the cache."""
        start = page * self._page_size
        end = start + min(length, MAX_RANGE)
        if end > self._end:
            raise LayoutError
        self._seen += end - start
        if self._file.holds(start, end - start):
            return False
        if not self._loads:
            raise _NotCachedError
        gap = start - self._missing[-1][1] if self._missing else -1
        self._cost += end - start + gap if 0 <= gap <= self._gap else max(end - start, _READ_BYTES)
        self._missing.append((start, end))
        return True

    def _read_missing(self) -> None:
        ranges: list[tuple[int, int]] = []
        for start, end in sorted(self._missing):
            if ranges and start - ranges[-1][1] <= self._gap:
                ranges[-1] = ranges[-1][0], max(end, ranges[-1][1])
            else:
                ranges.append((start, end))
        self._missing = []
        if ranges:
            self._file.fill(ranges)

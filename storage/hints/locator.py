"""Turns rows into ranges of the file, to ask whether they are cached or to have them read."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from itertools import islice

import lmdb

from holdfast.storage import pieces
from holdfast.storage.hints.layout import ABOVE_ALL, MISREAD, PAGE_HEADER, Overflow, Tree
from holdfast.storage.hints.page_cache import MAX_RANGE
from holdfast.storage.hints.ranges import READ_BYTES, NotCachedError, Ranges
from holdfast.storage.port import FOR_DELETION, WHOLE, Place, Table

logger = logging.getLogger(__name__)

#: A load first looks at this many rows, and then at four times as many in each further round.
_FIRST_ROWS = 16
#: A leaf of the index has at least about this many rows, because LMDB splits a full leaf in half.
_INDEX_ROWS = 16

_UNKNOWN = (*MISREAD, OSError, lmdb.Error)


class Trees(dict[Table | None, Tree]):
    """Holds the trees of one transaction, by table. None stands for the table of pieces.

    A write transaction gets the trees of the last commit. Its own changes are in memory anyway.

    Args:
        record: returns a table's row in LMDB's main table.
        pages: the number of pages in use.
    """

    def __init__(self, record: Callable[[bytes], bytes], pages: int) -> None:
        self.record, self.pages = record, pages

    def __missing__(self, table: Table | None) -> Tree:
        tree = self[table] = Tree(self.record(pieces.TABLE if table is None else table.value.encode()))
        return tree


class Locator:
    """Serves one question or one load. Whatever it cannot locate counts as cached, so LMDB reads it."""

    __slots__ = ("_page", "_ranges", "_trees")

    def __init__(self, trees: Trees, ranges: Ranges) -> None:
        self._trees, self._ranges, self._page = trees, ranges, ranges.page

    def count_cached(self, table: Table, places: list[Place]) -> int:
        """Count the first places that can be read without the disk."""
        done = 0
        try:
            while done < len(places):
                done = self._need_rows(table, places, done)
        except NotCachedError:
            return done
        except _UNKNOWN:
            logger.debug("a row of table %s cannot be located", table.value, exc_info=True)
        return len(places)

    def is_in_leaf(self, key: bytes) -> bool:
        """Tell whether a log entry needs no page besides its leaf, and that leaf is cached."""
        try:
            return self._trees[Table.JOURNAL].overflow(key, self._page) is None
        except (NotCachedError, *_UNKNOWN):
            return False

    def load_between(self, first: bytes, last: bytes, batches: int) -> int:
        """Read all leaves of the log from one key to another, by the rule of ``Ranges.read_if_close``."""
        try:
            leaves = self._trees[Table.JOURNAL].leaves(first, last, self._page)
            return self._ranges.read_if_close(leaves, batches)
        except _UNKNOWN:
            return 0

    def load(self, table: Table, places: Iterable[Place]) -> int:
        """Read the first places, up to about ``LOAD_BYTES`` but at least one, and return their number."""
        places, done, size = iter(places), 0, _FIRST_ROWS
        while not (done and self._ranges.is_full) and (group := list(islice(places, size))):
            try:
                done += (loaded := self._load_group(table, group))
            except _UNKNOWN:
                return done + len(group)
            if loaded < len(group):
                break
            size *= 4
        return done

    def scan(self, table: Table, start: bytes, rows: int, *, values: bool) -> int:
        """Count the rows from ``start`` on that are cached, up to about ``rows``. A load reads some."""
        done = 0
        length = WHOLE if values else FOR_DELETION
        parts = (
            self._scan_index(start, rows) if table is Table.INDEX else self._scan(table, start, rows, length)
        )
        try:
            for more in parts:
                done += more
            self._ranges.read_missing()
        except NotCachedError:
            return done
        except _UNKNOWN:
            return rows
        return max(done, 1)

    def _load_group(self, table: Table, places: list[Place]) -> int:
        """Read the leaves side by side, and then the values, whose places only the leaves know."""
        tree, done = self._trees[table], 0
        if places[0][2] == FOR_DELETION:
            self._ranges.gap = READ_BYTES  # Nobody needs the gaps, so only cheap ones are read.
        while done < len(places) and not (done and self._ranges.is_full):
            if (link := tree.link(places[done][0], self._page)) is None:
                return len(places)
            self._ranges.need(link.number)
            done = _end_of_run(places, done, link.low, link.high)
        self._ranges.read_missing()
        places, done = places[:done], 0
        while done < len(places):
            done = self._need_rows(table, places, done)
            if self._ranges.is_full and self._ranges.has_missing:
                break
        self._ranges.read_missing()
        return done

    def _scan(self, table: Table, start: bytes, rows: int, length: int) -> Iterator[int]:
        """Go through the next leaves and their values, and yield the numbers of the rows that are covered."""
        tree = self._trees[table]
        leaf = tree.leaf(start, self._page)
        leaves = 0 if leaf is None else rows // len(leaf) + 2
        if self._ranges.loads and leaf is not None:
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
                if value is not None and self._ranges.is_full:
                    return
        if leaf is None:
            yield rows  # The table ends here, apart from rows that are not committed and so are in memory.

    def _scan_index(self, start: bytes, rows: int) -> Iterator[int]:
        """Work like ``_scan``, but parse only the first leaf, because index rows are small and alike."""
        tree = self._trees[Table.INDEX]
        if (leaf := tree.leaf(start, self._page)) is not None:
            yield (done := len(leaf) - leaf.first_from(start))
            for number in tree.leaves(leaf.high, ABOVE_ALL, self._page):
                if done >= rows or (self._ranges.is_full and self._ranges.loads):
                    return
                self._ranges.need(number)
                done += _INDEX_ROWS
                yield _INDEX_ROWS
        yield rows  # The table ends here, as in ``_scan``.

    def _load_leaves(self, tree: Tree, start: bytes, most: int) -> int:
        """Read the leaves from a key on, and return how many may be visited."""
        done = 0
        while done < most and not self._ranges.is_full:
            done += 1
            if (link := tree.link(start, self._page)) is None:
                break
            self._ranges.need(link.number)
            start = link.high
        self._ranges.read_missing()
        return done

    def _need_rows(self, table: Table, places: list[Place], at: int) -> int:
        """Note what a place needs, and return the next place that may need more."""
        tree, (key, start, length) = self._trees[table], places[at]
        if (leaf := tree.leaf(key, self._page)) is not None and not leaf.has_overflow:
            return _end_of_run(places, at, leaf.low, leaf.high)
        if (value := tree.overflow(key, self._page)) is not None:
            self._need_value(table, key, value, start, length)
        return at + 1

    def _need_value(self, table: Table, key: bytes, value: Overflow, start: int, length: int) -> None:
        for part in self._parts(table, key, value, start, length or WHOLE):
            # LMDB reads a value's first page to delete it, and py-lmdb touches all pages to return a slice.
            self._ranges.need(part.page, PAGE_HEADER + (0 if length == FOR_DELETION else part.size))

    def _parts(self, table: Table, key: bytes, head: Overflow, start: int, length: int) -> Iterator[Overflow]:
        if table is not Table.JOURNAL or head.size != pieces.SIZE:
            yield head
            return
        for number in range(start // pieces.SIZE, (min(start + length, MAX_RANGE) - 1) // pieces.SIZE + 1):
            part = self._trees[None].overflow(pieces.key_of(key, number), self._page) if number else head
            if part is None:
                return
            yield Overflow(part.page, min(part.size, pieces.SIZE))


def _end_of_run(places: list[Place], first: int, low: bytes, high: bytes) -> int:
    """Return the first place after ``first`` whose key lies outside the bounds of a leaf."""
    for at in range(first + 1, len(places)):
        if not low <= places[at][0] < high:
            return at
    return len(places)

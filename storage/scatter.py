"""Counts the existing pages that a write transaction has changed, and that its commit must therefore write.

Bytes say little about the cost of a commit. A thousand idempotency keys of 40 bytes change a thousand pages
of a large table, and each page is one request to the disk. A thousand rows at the end of a table change one
existing page for each level of its tree, and so does a row that is written a thousand times.

LMDB does not tell its number of dirty pages. So this module follows each changed key through the branches of
the last commit, which the write has just brought into memory.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Final

import lmdb

from holdfast.errors import StorageError
from holdfast.storage.environment import Environment
from holdfast.storage.hints.layout import MISREAD, Tree
from holdfast.storage.port import Table
from holdfast.storage.write_ahead import Change

#: The store commits once a transaction has changed this many existing pages. A disk with 3,000 IOPS writes
#: them in 85 ms, which is a fifth of the shortest election timeout. With fewer, each commit would spend most
#: of its writes on the same branches and small tables.
COMMIT_PAGES: Final = 256

#: A row usually changes at most its leaf and one branch that no other row has changed.
_PAGES_PER_ROW = 2

_UNKNOWN = (*MISREAD, OSError, OverflowError, lmdb.Error)


class DataFile:
    """Reads copies of an environment's pages.

    Raises:
        StorageError: the file cannot be opened.
    """

    def __init__(self, environment: Environment) -> None:
        self._page_size = environment.page_size
        path = environment.path / "data.mdb"
        try:
            self._fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except OSError as error:
            raise StorageError(f"cannot open {path}: {error}") from error

    def page(self, number: int) -> bytes:
        return os.pread(self._fd, self._page_size, number * self._page_size)

    def close(self) -> None:
        os.close(self._fd)


class Scatter:
    """Counts the changed pages of one transaction.

    Args:
        record: returns a table's row in LMDB's main table, which changes only at a commit.
    """

    __slots__ = ("_file", "_pages", "_record", "_rows", "_trees", "_unknown", "_unplaced")

    def __init__(self, file: DataFile, record: Callable[[bytes], bytes]) -> None:
        self._file, self._record = file, record
        self._trees: dict[Table, Tree] = {}
        self._rows: set[tuple[Table, bytes]] = set()
        #: The changed rows whose pages have not been looked up yet.
        self._unplaced: list[tuple[Table, bytes]] = []
        self._pages: set[int] = set()
        #: The number of rows whose pages made no sense. Each counts as a page, so that the bound still holds.
        self._unknown = 0

    def note(self, changes: Iterable[Change]) -> None:
        """Take note of written and deleted rows."""
        rows = self._rows
        for _, table, key, _ in changes:
            if (row := (table, key)) not in rows:
                rows.add(row)
                self._unplaced.append(row)

    def is_at_limit(self) -> bool:
        """Tell whether the noted rows lie in at least ``COMMIT_PAGES`` pages."""
        # Most transactions end with so few rows that nobody needs to look for their pages.
        if self._count < COMMIT_PAGES <= self._count + _PAGES_PER_ROW * len(self._unplaced):
            self._place_rows()
        return self._count >= COMMIT_PAGES

    @property
    def _count(self) -> int:
        return len(self._pages) + self._unknown

    def _place_rows(self) -> None:
        keys: defaultdict[Table, list[bytes]] = defaultdict(list)
        for table, key in self._unplaced:
            keys[table].append(key)
        self._unplaced.clear()
        for table, of_table in keys.items():
            # A tree remembers its last path, so sorted keys need few reads.
            for key in sorted(of_table):
                self._place(table, key)
                if self._count >= COMMIT_PAGES:
                    return

    def _place(self, table: Table, key: bytes) -> None:
        try:
            if (tree := self._trees.get(table)) is None:
                tree = self._trees[table] = Tree(self._record(table.value.encode()))
            if (leaf := tree.link(key, self._read_branch)) is not None:
                self._pages.add(leaf.number)
        except _UNKNOWN:
            self._unknown += 1

    def _read_branch(self, number: int) -> bytes:
        self._pages.add(number)
        return self._file.page(number)

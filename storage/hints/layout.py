"""Finds where LMDB 0.9 keeps a row in its file, on 64-bit little-endian machines.

LMDB cannot say where a value lies without reading it, so this module follows the table's B+ tree itself.
It works on copies of pages and follows no address. A wrong answer therefore costs only speed.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from typing import NamedTuple

# These are ``MDB_page``, ``MDB_node`` and ``MDB_db`` of ``mdb.c``.
_PAGE = struct.Struct("<Q2xHH2x")  # The page's number, its kind, and the end of its list of nodes.
_NODE = struct.Struct("<IHH")  # The value's size, the flags, and the key's size. The key follows.
_TABLE = struct.Struct("<6xH32xQ")  # The depth, and the number of the root page.
_NUMBER = struct.Struct("<Q")
_BRANCH, _LEAF = 1, 2
_FLAGS_AT = 4
#: In a branch, the first bytes of a node are the number of its child.
_CHILD_BYTES = 6
#: LMDB's cursors cannot follow a deeper tree.
_MAX_DEPTH = 32
#: This is above every key that LMDB allows.
ABOVE_ALL = b"\xff" * 512

#: A value on pages of its own (overflow pages) begins after this many bytes of the first page.
PAGE_HEADER = _PAGE.size


class LayoutError(Exception):
    """Says that a page is not what its tree promises. If that is damage, LMDB's own read reports it."""


#: Parsing a damaged page can raise any of these.
MISREAD = (LayoutError, struct.error, IndexError)


class Overflow(NamedTuple):
    """Locates a value that has pages of its own."""

    page: int
    size: int


class Link(NamedTuple):
    """Names a page, which is responsible for the keys with ``low <= key < high``."""

    number: int
    low: bytes
    high: bytes


_NO_LINK = Link(0, b"", b"")


class Page:
    """Holds a copy of a branch or a leaf."""

    __slots__ = ("_data", "_nodes", "has_overflow", "high", "low")

    def __init__(self, link: Link, kind: int, data: bytes) -> None:
        number, found, end = _PAGE.unpack_from(data)
        if (number, found) != (link.number, kind) or end % 2 or not PAGE_HEADER < end <= len(data):
            raise LayoutError
        _, self.low, self.high = link
        self._data = data
        self._nodes = nodes = memoryview(data)[PAGE_HEADER:end].cast("H")
        self.has_overflow = kind == _LEAF and any(map(data[_FLAGS_AT:].__getitem__, nodes))

    def __len__(self) -> int:
        return len(self._nodes)

    def key(self, row: int) -> bytes:
        return self._key_at(self._nodes[row])

    def first_from(self, key: bytes) -> int:
        """Return the number of a leaf's first row whose key is not below ``key``."""
        return bisect_left(self._nodes, key, key=self._key_at)

    def overflow(self, row: int) -> Overflow | None:
        """Locate the value of a leaf's row, or return None if the leaf itself holds it."""
        at = self._nodes[row]
        size, flags, key_size = _NODE.unpack_from(self._data, at)
        if not flags:
            return None
        return Overflow(_NUMBER.unpack_from(self._data, at + _NODE.size + key_size)[0], size)

    def child(self, key: bytes) -> Link:
        """Return the child of a branch that is responsible for a key."""
        return self._child_at(self._row_of_child(key))

    def children(self) -> list[Link]:
        """Return all children of a branch."""
        return list(map(self._child_at, range(len(self._nodes))))

    def row_sizes(self) -> Iterator[int]:
        """Yield the bytes that each row takes in a leaf. LMDB rounds them up to an even number."""
        for at in self._nodes:
            size, flags, key_size = _NODE.unpack_from(self._data, at)
            size = self._nodes.itemsize + _NODE.size + key_size + (_NUMBER.size if flags else size)
            yield size + size % 2

    def _child_at(self, row: int) -> Link:
        at = self._nodes[row]
        return Link(
            int.from_bytes(self._data[at : at + _CHILD_BYTES], "little"),
            self.key(row) if row else self.low,
            self.key(row + 1) if row + 1 < len(self._nodes) else self.high,
        )

    def child_numbers(self, first: bytes, last: bytes) -> Iterator[int]:
        """Yield the numbers of a branch's children that are responsible for the keys from first to last."""
        data, nodes = self._data, self._nodes[self._row_of_child(first) : self._row_of_child(last) + 1]
        return (int.from_bytes(data[at : at + _CHILD_BYTES], "little") for at in nodes)

    def _row_of_child(self, key: bytes) -> int:
        # The search skips the first node, which has no key in a branch.
        return bisect_right(self._nodes, key, 1, key=self._key_at) - 1

    def _key_at(self, at: int) -> bytes:
        data = self._data
        return data[at + 8 : at + 8 + data[at + 6] + (data[at + 7] << 8)]


#: Returns the bytes of the page with a number.
ReadPage = Callable[[int], bytes]


def read_branch(link: Link, read: ReadPage) -> Page:
    """Read a page that must be a branch."""
    return Page(link, _BRANCH, read(link.number))


def read_leaf(link: Link, read: ReadPage) -> Page:
    """Read a page that must be a leaf."""
    return Page(link, _LEAF, read(link.number))


class Tree:
    """Follows one committed version of a table, and remembers the last page that it has read at each depth.

    Args:
        record: the table's row in LMDB's main table.
    """

    __slots__ = ("_branches", "_leaf", "_link", "depth", "root")

    def __init__(self, record: bytes) -> None:
        self.depth, root = _TABLE.unpack(record)
        if self.depth > _MAX_DEPTH:
            raise LayoutError
        self.root = Link(root, b"", ABOVE_ALL)
        self._branches: list[Page] = []
        self._link = _NO_LINK
        self._leaf: Page | None = None

    def link(self, key: bytes, read: ReadPage) -> Link | None:
        """Name the leaf for a key without reading that leaf. Return None behind the last leaf."""
        link, branches = self._link, self._branches
        if link.low <= key < link.high:
            return link
        if not self.depth or key >= ABOVE_ALL:
            return None
        self._link = _NO_LINK  # If a read fails below, the branches no longer lead to the former leaf.
        while branches and not branches[-1].low <= key < branches[-1].high:
            branches.pop()
        link = branches[-1].child(key) if branches else self.root
        while len(branches) < self.depth - 1:
            branches.append(read_branch(link, read))
            link = branches[-1].child(key)
        self._link = link
        return link

    def leaves(self, first: bytes, last: bytes, read: ReadPage) -> Iterator[int]:
        """Yield the numbers of all leaves for the keys from first to last, without reading these leaves."""
        while first <= last and (link := self.link(first, read)):
            if not self._branches:
                yield link.number
                return
            branch = self._branches[-1]
            yield from branch.child_numbers(first, last)
            if branch.high <= first:
                raise LayoutError
            first = branch.high

    def leaf(self, key: bytes, read: ReadPage) -> Page | None:
        """Return the leaf for a key, or None behind the last leaf."""
        leaf = self._leaf
        if leaf is None or not leaf.low <= key < leaf.high:
            link = self.link(key, read)
            leaf = self._leaf = link and read_leaf(link, read)
        return leaf

    def overflow(self, key: bytes, read: ReadPage) -> Overflow | None:
        """Locate a key's value. Return None if the key is missing, or if its leaf holds the value."""
        leaf = self.leaf(key, read)
        if leaf is None or not leaf.has_overflow:
            return None
        row = leaf.first_from(key)
        return leaf.overflow(row) if row < len(leaf) and leaf.key(row) == key else None

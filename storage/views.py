"""Gives other views of one snapshot, which differ in what they do at a cold row and at an archived chunk.

The reader from ``Store.read`` raises ``NotLoadedError`` at a cold row if it runs on the event loop, and at a
chunk that has not been fetched. An *outline* shows each chunk as one batch, and so never needs a fetch.
"""

from __future__ import annotations

from typing import cast

from holdfast.storage.archive import NotLoadedError
from holdfast.storage.cold import ColdRead
from holdfast.storage.port import ChunkSource, ColdGuard, Reader


class View:
    """Forwards the reads of a reader, at no cost for each read."""

    def __init__(self, r: Reader, source: ChunkSource | None, on_cold: ColdGuard | None) -> None:
        self.chunks, self.on_cold, self.retry_mark = source, on_cold, r.retry_mark
        self.is_cached, self.cached_rows, self.load = r.is_cached, r.cached_rows, r.load
        self.get, self.get_slice, self.floor = r.get, r.get_slice, r.floor
        self.scan, self.scan_keys, self.count, self.last_key = r.scan, r.scan_keys, r.count, r.last_key
        self.get_slices, self.scan_packed = r.get_slices, r.scan_packed


def with_chunks(r: Reader, source: ChunkSource | None) -> Reader:
    """Return a view that takes archived rows from ``source``, and treats cold rows as ``r`` does."""
    return r if r.chunks is source else cast(Reader, View(r, source, r.on_cold))


def waiting(r: Reader) -> Reader:
    """Return a view that waits for cold rows, for a caller that needs few and cannot repeat its step.

    It still raises ``NotLoadedError`` at a chunk that has not been fetched.
    """
    return cast(Reader, View(r, r.chunks, None))


def waiting_outline(r: Reader) -> Reader:
    """Return an outline that waits for cold rows, and so never raises ``NotLoadedError``.

    On an event loop, use it only for a few lookups, and otherwise use ``raising_outline``.
    """
    return r if r.chunks is None and r.on_cold is None else cast(Reader, View(r, None, None))


def raising_outline(r: Reader) -> Reader:
    """Return an outline that raises ``NotLoadedError`` at a cold row wherever ``r`` would.

    Its caller repeats its step after the rows have been loaded.
    """
    return with_chunks(r, None)


def always_raising_outline(r: Reader) -> Reader:
    """Return an outline that raises ``NotLoadedError`` at a cold row in any thread, and begins no load."""

    def refuse(cold: ColdRead) -> None:
        raise NotLoadedError(cold)

    return cast(Reader, View(r, None, refuse))

"""Reads the chunks of an outgoing snapshot in a thread, because most of the state is not in memory."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import ExitStack

from holdfast.cluster.raft.disk_reads import DiskReads
from holdfast.storage import journal, snapshot
from holdfast.storage.port import Store

#: A thread reads this many chunks at a time, so that the engine need not wake up for each.
_CHUNKS_AT_ONCE = 8


class SnapshotSource:
    """Holds one read transaction, which only one thread uses at a time."""

    def __init__(self, store: Store, disk_reads: DiskReads, chunk_bytes: int) -> None:
        self._disk_reads = disk_reads
        with ExitStack() as stack:
            reader = stack.enter_context(store.read(whole_rows=True))
            self.covers = snapshot.point(reader)
            self.stamp_us = journal.read_stamp(reader).time_us
            self._transaction = stack.pop_all()
        self._chunks = _cut(snapshot.export(reader, chunk_bytes=chunk_bytes), chunk_bytes)
        #: The thread appends chunks here, and an empty one after the last.
        self._ready: deque[bytes] = deque()
        self._reading: Future[None] = disk_reads.begin(self._read)

    def take(self) -> tuple[bytes, bool] | None:
        """Return the next chunk and whether it is the last, or None while the thread is reading it.

        Raises:
            StorageError: the state could not be read.
        """
        ready, reading = self._ready, self._reading
        if reading.done() and not reading.exception() and len(ready) <= _CHUNKS_AT_ONCE and all(ready):
            self._reading = reading = self._disk_reads.begin(self._read)
        if len(ready) > 1:
            return ready.popleft(), not ready[0]
        if reading.done():
            reading.result()
        return None

    def close(self) -> None:
        """End the read transaction, as soon as no thread uses it."""
        self._reading.add_done_callback(lambda _: self._transaction.close())

    def _read(self) -> None:
        for _ in range(_CHUNKS_AT_ONCE):
            self._ready.append(chunk := next(self._chunks, b""))
            if not chunk:
                return


def _cut(frames: Iterator[bytes], size: int) -> Iterator[bytes]:
    """Split frames to at most ``size``, because a row may be large and heartbeats queue behind it."""
    for frame in frames:
        for at in range(0, len(frame), size):
            yield frame[at : at + size]

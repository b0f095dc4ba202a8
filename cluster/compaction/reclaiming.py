"""Frees log entries that are partly unused, by moving their wanted batches to a new entry.

One entry holds batches of many topics, and stays while any of them is wanted. Without this, one record of a
topic that is kept for ever would keep all the expired and superseded records that were published with it.
"""

from __future__ import annotations

from holdfast.cluster.commands import encode_op
from holdfast.cluster.compaction.draft import RewriteDraft
from holdfast.cluster.compaction.expiry import expires_soon
from holdfast.cluster.compaction.wanted import WantedBatches
from holdfast.cluster.log_cursor import ROW_WORK, STEP_WORK, work_of_bytes
from holdfast.storage import erasures, journal, partitions, references, topics, views, waste
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Reader, Table
from holdfast.storage.references import UNUSED_ONE_IN

#: An entry's batches are not moved if they expire within this many microseconds. The second value applies
#: when the disks are full.
_WAIT_US = 300_000_000
_URGENT_WAIT_US = 10_000_000
#: On full disks, an entry is freed once a 16th of its bytes, or two pages of the store, are unused.
_URGENT_ONE_IN = 16
_URGENT_BYTES = 8 << 10
#: On full disks, moving batches writes much and frees little, so reclaiming stops after this many operations.
_URGENT_OPS = 1_024
#: The leader remembers at most this many entries that wait for their batches to expire. Entries beyond this
#: limit are searched again each time that reclaiming runs.
_MAX_WAITING = 200_000


class Reclaiming:
    """Frees the entries that the log does not need any more; implements ``work.Work``.

    Younger entries would stay anyway, and more of their batches may yet be superseded.

    Args:
        now_us: the time by which the ages of batches are judged.
        from_index: the log index at which to begin.
        max_entries: the number of entries after which to stop, apart from those that wait; None: no limit.
        urgent: the disks are full, so entries that are not sparse are freed too.
        waiting: the entries that are known to wait for their batches to expire. The work adds to this set.

    Attributes:
        next_index: where to begin the next time, also after a failure; 0: all entries were looked at.
    """

    def __init__(
        self,
        now_us: int,
        from_index: int = 0,
        max_entries: int | None = None,
        *,
        urgent: bool = False,
        waiting: set[int] | None = None,
    ) -> None:
        self.done = False
        self.next_index = from_index
        self._now_us, self._urgent = now_us, urgent
        self._waiting = set() if waiting is None else waiting
        self._entries_left = float("inf") if max_entries is None else max_entries
        self._stored_ops = 0
        #: Reclaiming stops at this index, the log's base index at the first step. Later entries must wait.
        self._last_index = 0
        self._draft = RewriteDraft(on_full_disk=True)
        #: The entry that is being searched, and the weight of its batches that will soon expire.
        self._search: WantedBatches | None = None
        self._expiring = 0
        #: This many of the search's batches were checked for their expiry.
        self._checked = 0
        #: The batches that are left in the entry that is being emptied.
        self._moving: list[IndexRow] = []
        #: This is the index of the log entry that holds the draft's first batch.
        self._draft_from = from_index

    def step(self, reader: Reader) -> bytes | None:
        """Do a bounded amount of work, and return a framed operation if one is ready.

        Raises:
            DamagedRowError: a row or an entry is damaged on this node; the next step begins with it.
        """
        # Yield to a running erasure, because each move would make it repeat its step in that partition.
        if not self._urgent and erasures.running(reader):
            self.done = True
            return None
        self._last_index = self._last_index or journal.read_meta(reader).base_index
        try:
            if self._collect(views.raising_outline(reader)):
                return None
        except DamagedRowError:
            # Return any draft first, so that its entries are freed even if the caller skips the damaged
            # entry. The next step raises the error again.
            if not self._draft:
                raise
        if self._draft:
            return encode_op(self._draft.op, self._draft.batches)
        self.done = True
        self.next_index = self.next_index if self._entries_left <= 0 else 0
        return None

    def stored(self) -> None:
        """Note that the last operation was applied."""
        self._draft = RewriteDraft(on_full_disk=True)
        self._stored_ops += 1
        if self._urgent and self._stored_ops >= _URGENT_OPS:
            self._entries_left = 0

    def refused(self, *, no_room: bool = False) -> None:
        """Note that the last operation may not have been applied.

        If not even the reserve had room, the work ends. The next run begins one entry later, so that one
        large batch does not hold up all smaller ones.
        """
        self._draft, self._search, self._moving = RewriteDraft(on_full_disk=True), None, []
        self.next_index, self.done = self._draft_from + int(no_room), no_room

    def _collect(self, reader: Reader) -> bool:
        """Add batches to the draft for one step, and tell whether more are to be added."""
        work = 0
        while not self._draft.full:
            if work >= STEP_WORK:
                return True
            if self._moving:
                work += self._move_batch(reader)
            elif self._search is not None:
                work += self._search_on(reader, self._search)
            elif self._look_at_next(reader):
                work += ROW_WORK
            else:
                break
        return False

    def _look_at_next(self, reader: Reader) -> bool:
        """Begin to search the next entry if it is worth freeing; return False if no entry is left."""
        table = Table.REFS if self._urgent else Table.WASTE
        key = next(reader.scan_keys(table, journal.row_key(self.next_index)), None)
        if key is None or (index := journal.index_of(key)) > self._last_index or self._entries_left <= 0:
            return False
        if index not in self._waiting:
            if self._is_worth_freeing(reader, index):
                self._search, self._expiring, self._checked = WantedBatches(index), 0, 0
            else:
                self._entries_left -= 1
        self.next_index = index + 1
        return True

    def _is_worth_freeing(self, reader: Reader, index: int) -> bool:
        found = references.read(reader, index)
        if not found.size:
            # Only the entry's unused bytes are stored, not its size. The entry is worth freeing if it has at
            # most ``limit`` bytes, which is the case if a read at that position returns nothing.
            limit = UNUSED_ONE_IN * waste.read(reader, index)
            return limit > 0 and not journal.read_slice(reader, index, limit, 1)
        if self._urgent:
            return found.unused >= min(found.size / _URGENT_ONE_IN, _URGENT_BYTES)
        return found.is_sparse

    def _search_on(self, reader: Reader, search: WantedBatches) -> int:
        """Find more batches of the entry, decide on the move after the last one, and return the work."""
        wait_us = _URGENT_WAIT_US if self._urgent else _WAIT_US
        work = 0 if search.done else search.advance(reader)
        for row in search.rows[self._checked :]:
            work += ROW_WORK
            if expires_soon(reader, row, self._now_us, wait_us):
                self._expiring += row.weight
            self._checked += 1
        if search.done:
            self._search = None
            # Wait for the expiry only if at least half of the bytes to move will expire. Otherwise small
            # batches that expire one after the other could postpone the move for a long time.
            if 2 * self._expiring < sum(row.weight for row in search.rows):
                self._moving = search.rows
                self._entries_left -= 1
            elif len(self._waiting) < _MAX_WAITING:
                self._waiting.add(search.index)
        return work

    def _move_batch(self, reader: Reader) -> int:
        """Add a batch to the draft unless it has changed since the search, and return the work."""
        row = self._moving[-1]
        current = partitions.index_at(reader, row.topic_id, row.partition, row.base_offset)
        if current == row and topics.read(reader, row.topic_id) is not None:
            if not self._draft:
                self._draft_from = row.log_index
            self._draft.move(reader, row)
        self._moving.pop()
        return 3 * ROW_WORK + work_of_bytes(row.length)

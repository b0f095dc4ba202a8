"""A simulated disk: commits take time, fail, or are where the power goes; rows rot."""

from __future__ import annotations

import random
from typing import Literal

from holdfast.chaos.sim.environment.cold_disk import ColdDisk, ColdView, ColdWriter
from holdfast.chaos.sim.environment.world import NodeClock
from holdfast.errors import StorageError
from holdfast.storage.memory_store import MemoryStore, _Rows, _Tables, _View
from holdfast.storage.port import Reader, Table

#: What ``disk_free`` says when the disk is not full.
EMPTY_DISK = 1 << 62


class PowerCut(BaseException):
    """Raised inside a commit: the node loses power there."""


class _DurableTables(dict[Table, _Rows]):
    """Copies a table without the changes that are not durable, when the table is first scanned."""

    def __init__(self, store: SimStore) -> None:
        self._store = store

    def __missing__(self, table: Table) -> _Rows:
        store = self._store
        rows = self[table] = store._tables[table].clone()
        for changed, key, old in reversed(store._unsynced + store._shown + store._undo):
            if changed is not table:
                continue
            if old is None:
                rows.remove(key)
            else:
                rows.set(key, old)
        return rows


class DurableView(_View):
    """Reads rows as a restart after a power cut would find them. A read by key copies no table."""

    __slots__ = ("_store",)

    def __init__(self, store: SimStore) -> None:
        super().__init__(_DurableTables(store))
        self._store = store

    def get(self, table: Table, key: bytes) -> bytes | None:
        return self._store.durable(table, key)

    def get_slice(self, table: Table, key: bytes, start: int, length: int) -> bytes | None:
        value = self._store.durable(table, key)
        return None if value is None else value[start : start + length]


class SimStore(MemoryStore):
    """A memory store with the faults of a disk. It survives its node's process.

    Attributes:
        fsync: a commit takes this long, seconds, uniformly from the range.
        power: ``cut_before`` and ``cut_after`` lose power in the next commit: nothing
            of it, or all of it, is on the disk.
        failing: the next commit's fsync fails; whether it reached the disk is random.
        starting: commits take no time and succeed: what a node notes before it has met anybody.
        cold: the page cache, or None if all reads are free.
    """

    def __init__(self, clock: NodeClock, rng: random.Random, *, lying: bool = False) -> None:
        super().__init__(lose_unsynced=lying)
        self.sim_clock = clock
        self.sim_rng = rng
        self.fsync = (0.0002, 0.0006)
        self.commits = 0
        self.power: Literal["on", "cut_before", "cut_after"] = "on"
        self.failing = False
        self.starting = False
        self.cold: ColdDisk | None = None

    def charge_reads(self, cold: ColdDisk) -> None:
        """Let rows that are not in this cache cost time from now on."""
        self._writer = writer = ColdWriter(self)
        self.cold = writer.disk = cold

    def _view(self, tables: _Tables) -> Reader:
        if self.cold is None:
            return super()._view(tables)
        view = ColdView(tables)
        view.disk = self.cold
        return view

    def commit(self) -> None:
        if not self.dirty or self.starting:
            super().commit()
            return
        if self.power == "cut_before":
            raise PowerCut
        if self.failing:
            self.failing = False
            if self.sim_rng.random() < 0.5:
                super().commit()
            raise StorageError("fsync failed: input/output error (simulated)")
        super().commit()
        self.commits += 1
        low, high = self.fsync
        self.sim_clock.lag += low + (high - low) * self.sim_rng.random()
        if self.power == "cut_after":
            raise PowerCut

    def durable_view(self) -> DurableView:
        """Return a reader of what a power cut at this moment would leave."""
        return DurableView(self)

    def durable(self, table: Table, key: bytes) -> bytes | None:
        """What a restart after a power cut at this moment would find under the key."""
        for undo in (self._unsynced, self._shown, self._undo):
            for changed, name, old in undo:
                if name == key and changed is table:
                    return old
        return self._tables[table].values.get(key)

    def damage(self, table: Table, key: bytes, bit: int) -> bool:
        """Flip one bit of a stored row, behind everybody's back; False when the row is not there.

        Readers that are open keep what they see.
        """
        return not self._undo and not self._loose(table, key) and self.flip_bit(table, key, bit)

    def tear(self, table: Table, key: bytes, keep: int) -> bool:
        """Keep only the first bytes of a stored row; the rest reads as zeros."""
        value = self._tables[table].values.get(key)
        if not value or self._undo or self._loose(table, key):
            return False
        keep %= len(value)
        torn = value[:keep] + bytes(len(value) - keep)
        if torn == value:
            return False
        return self.spoil(table, key, torn)

    def tear_transaction(self) -> None:
        """Let a part of the open transaction survive the next power cut, as no sound store does."""
        # What reaches the disk follows the order of tables, not of time.
        changes = self._shown + self._undo
        self._shown.clear()
        kept = [change for change in changes if change[0] is not Table.META]
        self._undo[:] = [change for change in changes if change[0] is Table.META]
        if len(kept) > 1:
            self._undo += kept[len(kept) // 2 :]

    def _loose(self, table: Table, key: bytes) -> bool:
        """Whether the row has changed and is not on the disk yet."""
        return any(name == key and changed is table for changed, name, _ in self._shown)

    def keys(self, table: Table) -> list[bytes]:
        """The keys of a table, in order."""
        return self._tables[table].keys

    def copy_to(self, other: SimStore) -> None:
        """Give an empty store what a power cut at this moment would leave, including any damage."""
        other._tables.update({table: rows.clone() for table, rows in self._tables.items()})
        other._size, other._undo = self._size, [*self._unsynced, *self._shown, *self._undo]
        other.power_cut()

    def wipe(self) -> SimStore:
        """Put an empty disk in, and return a store with the rows of the old one."""
        old = SimStore(self.sim_clock, self.sim_rng)
        self.exchange(old)
        return old

    def exchange(self, other: SimStore) -> None:
        """Cut the power, and swap disks with a store that is not in use."""
        self.power_cut()
        for table in Table:
            self._tables[table], other._tables[table] = other._tables[table], self._tables[table]
        self._size, other._size = other._size, self._size
        self._committed_size, other._committed_size = self._size, other._size

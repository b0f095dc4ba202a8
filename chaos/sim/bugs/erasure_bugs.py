"""Plants bugs in erasures, withdrawals and vacuums."""

from __future__ import annotations

from contextlib import AbstractContextManager
from types import SimpleNamespace
from typing import Any

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.cluster.compaction.draft import RewriteDraft
from holdfast.cluster.erasure import search, vacuum
from holdfast.cluster.erasure.listed import ListedRecords
from holdfast.cluster.state import erase
from holdfast.rpc.features.erasure.job import Erasing
from holdfast.rpc.features.erasure.service import ErasureService
from holdfast.storage import erasures, journal
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.port import Reader
from holdfast.v1 import log_pb2


def _whole_batch() -> AbstractContextManager[None]:
    stock = RewriteDraft.remove

    def remove(self: RewriteDraft, reader: Reader, row: IndexRow, *_: object) -> None:
        stock(self, reader, row, range(row.base_offset, row.next_offset))

    return replaced(RewriteDraft, "remove", remove)


def _dies_with_leader() -> AbstractContextManager[None]:
    stock = Erasing.run_once

    async def run_once(self: Erasing) -> Any:
        with self.node.store.read() as reader:
            inherited = vars(self).setdefault("inherited", erasures.running(reader))
        return 1.0 if inherited else await stock(self)

    return replaced(Erasing, "run_once", run_once)


def _one_too_many() -> AbstractContextManager[None]:
    stock = ListedRecords.offsets_in

    def offsets_in(self: ListedRecords, reader: Reader, row: IndexRow) -> list[int]:
        found = stock(self, reader, row)
        return found + [last + 1 for last in found[-1:] if last + 1 < row.next_offset]

    return replaced(ListedRecords, "offsets_in", offsets_in)


PLANTED = (
    Planted(
        "erase_unconfirmed",
        "an erase returns before the followers have applied it",
        lambda: replaced(ErasureService, "brokers_behind", lambda self, index: []),
    ),
    Planted(
        "erase_skips_delayed",
        "an erase leaves delayed records",
        lambda: replaced(search, "delayed", SimpleNamespace(scan=lambda *args: ())),
    ),
    Planted(
        "erase_misses_copies",
        "an erase leaves the copies that a route makes while it runs",
        lambda: replaced(erase, "may_have_copies", lambda progress: False),
    ),
    Planted("erase_whole_batch", "an erase removes the other records of a batch", _whole_batch),
    Planted(
        "erase_without_tombstone",
        "an erase appends no tombstone to a compacted topic",
        lambda: replaced(search, "append_op", lambda *args: (log_pb2.AppendOp(), [])),
    ),
    Planted("erase_dies_with_leader", "a new leader does not continue an erase", _dies_with_leader),
    Planted("withdraws_one_more", "a withdrawal also removes the record after a listed one", _one_too_many),
    Planted(
        "withdrawal_forgets_copies",
        "a withdrawal does not list the later copies that it removes, so their own copies stay",
        lambda: replaced(search, "to_blocks", lambda *args: []),
    ),
    Planted(
        "vacuum_keeps_entries",
        "a vacuum copies log entries whole",
        lambda: replaced(vacuum, "strip", lambda row, wanted, index: row),
    ),
    Planted(
        "snapshot_keeps_vacuum",
        "a broker counts as vacuumed after a peer's snapshot",
        lambda: replaced(journal, "META_KEYS", journal.META_KEYS - {b"raft.vacuumed"}),
    ),
)

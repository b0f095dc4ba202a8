"""Planted bugs of brokers whose data is not in memory."""

from __future__ import annotations

from contextlib import AbstractContextManager

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.cluster.raft.disk_reads import DiskReads
from holdfast.cluster.state.footprint import Footprint
from holdfast.rpc.runtime.loading import Loading
from holdfast.storage import journal
from holdfast.storage.port import Table, Writer


def _deletes_at_once() -> AbstractContextManager[None]:
    def drop_unreferenced(w: Writer, index: int) -> None:
        if index <= journal.read_meta(w).base_index:
            w.delete(Table.JOURNAL, journal.row_key(index))

    return replaced(journal, "drop_unreferenced", drop_unreferenced)


PLANTED = (
    Planted(
        "loop_reads_cold",
        "the event loop reads cold batches itself",
        lambda: replaced(Loading, "guard", lambda *_: None),
    ),
    Planted("engine_deletes_cold", "an operation deletes cold log entries at once", _deletes_at_once),
    Planted(
        "engine_reads_cold",
        "no thread loads an operation's rows",
        lambda: replaced(Footprint, "is_cached", lambda *_: True),
    ),
    Planted(
        "dropped_entries_stay",
        "dropped entries are never deleted",
        lambda: replaced(DiskReads, "delete_dropped", lambda _: None),
    ),
)

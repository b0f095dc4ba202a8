"""Drives rounds of compaction, and measures what stays stored."""

from __future__ import annotations

from holdfast.cluster.commands import frees_space
from holdfast.storage import journal
from holdfast.storage.port import Table

SECOND = 1_000_000


def drive(replica, work, meanwhile=lambda: None, *, full=False):
    while not work.done:
        op = work.step(replica.w)
        meanwhile()
        if op is not None and full and frees_space(op):
            work.refused(no_room=True)
        elif op is not None:
            work.refused() if replica.run(op).results[0].HasField("error") else work.stored()
    return work


def let_log_go(replica):
    journal.trim_to(replica.w, journal.read_meta(replica.w).applied_index, 1, 1 << 30)


def stored_bytes(replica):
    return sum(len(value) for _, value in replica.w.scan(Table.JOURNAL))

"""Planted bugs of grants and tokens (``cluster/state/access.py``).

One more is known and seldom found, so it is not here: a late try that brings back what was taken away.
"""

from __future__ import annotations

from contextlib import AbstractContextManager

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.storage import snapshot
from holdfast.storage.port import Table


def _snapshot_without_access() -> AbstractContextManager[None]:
    access = (Table.GRANTS, Table.TOKENS, Table.TOKEN_AGES)
    left = {table: number for table, number in snapshot.TABLE_NUMBERS.items() if table not in access}
    return replaced(snapshot, "TABLE_NUMBERS", left)


PLANTED = (
    Planted("snapshot_without_access", "a snapshot leaves grants and tokens out", _snapshot_without_access),
)

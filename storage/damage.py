"""Makes the error for a damaged row, which names the row and says what can be done."""

from __future__ import annotations

from collections.abc import Mapping

from holdfast.errors import StorageError
from holdfast.storage.port import Table

#: The advice for operators when a replica's stored data can no longer be trusted.
START_OVER = (
    "stop this broker, empty its data directory and start it again: it catches up from the others; then "
    "check its disk"
)

#: Tables whose rows can be taken from another replica; ``cluster/raft/repair.py`` says when.
REPAIRABLE = frozenset((Table.JOURNAL, Table.INDEX))


class DamagedRowError(StorageError):
    """Reports a row that differs from what was written. It is never served, shipped or applied.

    Log entries and index rows can be fetched again from another replica.

    Attributes:
        table: the table of the damaged row.
        key: the key of the damaged row.
    """

    def __init__(
        self, table: Table, key: bytes, what: str, *, metadata: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(what, metadata=metadata)
        self.table = table
        self.key = key


def damaged_row(table: Table, key: bytes) -> DamagedRowError:
    """Build the error for a row whose seal (its checksum) does not match."""
    what = f"the row {key.hex()} of table {table.value} is damaged on this broker"
    return DamagedRowError(table, key, what if table in REPAIRABLE else f"{what}: {START_OVER}")

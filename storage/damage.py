"""Makes the errors for damaged data, which name the damage and say what can be done."""

from __future__ import annotations

from collections.abc import Mapping

from holdfast.errors import StorageError
from holdfast.storage.port import Table
from holdfast.text.advice import refill_steps

#: The advice for operators when a replica's stored data can no longer be trusted. Only a leader among
#: the other brokers proves that they are a majority without this replica.
START_OVER = (
    "stop this broker. If `holdfast cluster status` then still shows a leader, empty its data directory and "
    "start it again, with --join unless it has the setting `members`: it catches up from the others; then "
    "check its disk. Without a leader, keep the directory and start all brokers. If no other broker has the "
    "data, restore a backup"
)

#: The advice for a broker whose state has diverged. Its directory may hold the only trace of the cause.
MOVE_ASIDE = refill_steps("this broker")

#: Rows of these tables can be repaired from another replica; ``cluster/raft/repair.py`` says when.
_REPAIRABLE = frozenset((Table.JOURNAL, Table.INDEX))


class DamagedRowError(StorageError):
    """Reports a row that differs from what was written. It is never served, shipped or applied.

    Log entries and index rows can be fetched again from another replica.

    Attributes:
        table: the table of the damaged row.
        key: the key of the damaged row. It is empty if the table's structure is damaged.
    """

    def __init__(
        self, table: Table, key: bytes, what: str, *, metadata: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(what, metadata=metadata)
        self.table = table
        self.key = key

    @property
    def is_repairable(self) -> bool:
        """Tell whether another replica may be able to supply the row."""
        return self.table in _REPAIRABLE and bool(self.key)


class DivergedError(StorageError):
    """Reports the verdict that this broker's state differs from that of a majority of the voters."""


def damaged_row(table: Table, key: bytes) -> DamagedRowError:
    """Build the error for a row whose seal (its checksum) does not match."""
    what = f"the row {key.hex()} of table {table.value} is damaged on this broker"
    return DamagedRowError(table, key, what if table in _REPAIRABLE else f"{what}: {START_OVER}")


def damaged_table(table: Table) -> DamagedRowError:
    """Build the error for a table whose pages are unreadable, or whose keys are out of place."""
    return DamagedRowError(table, b"", f"table {table.value} is damaged on this broker: {START_OVER}")


def inconsistent(what: str) -> StorageError:
    """Build the error for a row that is missing, malformed, or contradicts another row.

    No checksum reports such damage: a damaged page can hide a row, or show an older version of it.
    """
    return StorageError(f"{what}, so this broker's data is damaged: {START_OVER}")

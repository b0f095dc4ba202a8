"""The inbox in a SQLite file, by ``sqlite3``."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Callable, Mapping

from holdfast.client.model.times import Duration
from holdfast.client.model.types import Record
from holdfast.database.sqlite import change, checked, in_transaction
from holdfast.inbox.marks import KEEP, TABLE, Marks, for_sqlite


class SqliteInbox(Marks):
    """Stores marks of handled records in your SQLite database.

    Raises:
        InvalidArgumentError: a name is invalid.
    """

    def __init__(
        self,
        consumer: str,
        *,
        table: str = TABLE,
        keep: Duration = KEEP,
        now: Callable[[], float] = time.time,
    ) -> None:
        super().__init__(consumer, table=table, keep=keep, now=now)
        self._sql = for_sqlite(table)

    def create(self, connection: sqlite3.Connection) -> None:
        """Create the table if it does not exist.

        Raises:
            DatabaseError: not a connection of ``sqlite3``.
        """
        checked(connection).execute(self._sql.create)

    def begin(self, connection: sqlite3.Connection, record: Record) -> bool:
        """Mark the record as handled in the current transaction. Return False if it was handled before.

        Call it first: a transaction that has read cannot wait for another one that writes.

        Raises:
            MarkExpiredError: the record is replayed and older than ``keep``; roll the transaction back.
            DatabaseError: the connection is in no transaction and would not begin one.
            sqlite3.OperationalError: another connection kept writing for longer than the timeout. It is
                raised at once if this transaction has already read.
        """
        inserted = change(in_transaction(connection), self._sql.begin, self.mark(record))
        return self.is_new(record, marked_now=inserted == 1)

    def prune(
        self,
        connection: sqlite3.Connection,
        floors: Mapping[tuple[str, int], int],
        *,
        keep: Duration | None = None,
    ) -> int:
        """Delete the marks below a group's offsets that are older than ``keep``, and return their number.

        Without ``keep``, the inbox's own ``keep`` applies.

        Raises:
            DatabaseError: not a connection of ``sqlite3``.
            InvalidArgumentError: the time is out of range.
        """
        connection = checked(connection)
        return sum(
            connection.execute(self._sql.prune, values).rowcount for values in self.pruned(floors, keep)
        )

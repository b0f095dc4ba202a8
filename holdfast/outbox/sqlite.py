"""Keeps the outbox in a SQLite file, through ``sqlite3``."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Mapping
from typing import Any

from holdfast.client.model.encoding import Value
from holdfast.client.model.inputs import HeadersInput, Key
from holdfast.client.model.times import Time
from holdfast.database.sqlite import change, checked, in_transaction
from holdfast.outbox.pace import wake
from holdfast.outbox.rows import TABLE, Dialect, Rows, dialect_for_sqlite


class SqliteOutbox(Rows):
    """Stores records in your SQLite database until a relay publishes them.

    Raises:
        InvalidArgumentError: the table's name is invalid.
    """

    def __init__(self, *, table: str = TABLE) -> None:
        super().__init__(table=table)
        self._only = dialect_for_sqlite(table)

    def create(self, connection: sqlite3.Connection) -> None:
        """Create the table if it does not exist.

        Raises:
            DatabaseError: not a connection of ``sqlite3``.
        """
        checked(connection).execute(self._only.create)

    def put(
        self,
        connection: sqlite3.Connection,
        topic: str,
        value: Value,
        *,
        key: Key | None = None,
        headers: HeadersInput = None,
        idempotency_key: Key | None = None,
        timestamp: Time | None = None,
    ) -> None:
        """Store a record for publishing after the commit. The arguments are those of ``Client.publish``.

        Raises:
            InvalidArgumentError, RecordTooLargeError: the record is invalid or too large.
            DatabaseError: the connection is in autocommit, outside of a transaction.
        """
        row = self.row(topic, value, key, headers, idempotency_key, timestamp)
        change(in_transaction(connection), self._put_sql, row)
        wake(self._location(connection))  # sqlite3 reports no commit, so the relay reads often from now on.

    def put_many(
        self,
        connection: sqlite3.Connection,
        topic: str,
        values: Iterable[Value],
        keys: Iterable[Key | None] | None = None,
        *,
        timestamps: Iterable[Time] | None = None,
        headers: HeadersInput = None,
        idempotency_keys: Iterable[Key | None] | None = None,
    ) -> None:
        """Store many records in their order, much faster than a loop of ``put``.

        ``keys``, ``timestamps`` and ``idempotency_keys`` have one entry for each value, and ``headers`` apply
        to every record.

        Raises:
            InvalidArgumentError, RecordTooLargeError: a record is invalid or too large, so none is stored.
            DatabaseError: the connection is in autocommit, outside of a transaction.
        """
        columns = self._columns(topic, values, keys, headers, idempotency_keys, timestamps)
        change(in_transaction(connection), self._put_sql, columns.as_rows())
        wake(self._location(connection))

    def resend(self, connection: sqlite3.Connection, topic: str | None = None) -> int:
        """Queue the set-aside rows again, and return their number. The caller commits."""
        return change(checked(connection), self._resend_sql, {"topic": topic})

    def _dialect(self, connection: Any) -> Dialect:
        checked(connection)
        return self._only

    def _query(self, connection: Any, text: str, values: Mapping[str, Any]) -> list[Any]:
        cursor = connection.cursor()
        cursor.row_factory = None  # The connection's owner may have chosen another kind of row.
        return list(cursor.execute(text, values).fetchall())

    def _change(self, connection: Any, text: str, values: Mapping[str, Any]) -> None:
        connection.execute(text, values)

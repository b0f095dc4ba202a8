"""Runs the statements of the outbox and the inbox on Django's connections."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, TypeVar

from django.db import connections

from holdfast import Record
from holdfast.database.errors import DatabaseError
from holdfast.database.styles import for_psycopg
from holdfast.inbox.marks import Marks
from holdfast.inbox.statements import Statements, Steps, for_postgres, for_sqlite, run
from holdfast.integrations.django.project import database_alias
from holdfast.outbox.rows import Dialect, Rows, dialect_for_postgres, dialect_for_sqlite

_T = TypeVar("_T")


def _query(connection: Any, text: str, values: Mapping[str, Any]) -> list[Any]:
    with connection.cursor() as cursor:
        cursor.execute(_for_django(text), values)
        return list(cursor.fetchall())


def _change(connection: Any, text: str, values: Mapping[str, Any]) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(_for_django(text), values)
        return cursor.rowcount


def _for_django(text: str) -> str:
    """Rewrite parameters into psycopg's style, which Django accepts for every database."""
    return for_psycopg(text.replace("%", "%%"))


class Outbox(Rows):
    """Keeps the outbox in the project's database."""

    def put(self, row: Mapping[str, Any]) -> None:
        """Store a row in this thread's transaction. Outside of one, the row is committed at once."""
        connection = connections[database_alias()]
        if not connection.in_atomic_block and (others := open_transactions()):
            raise DatabaseError(
                f"the open transaction is in the database {others[0].alias!r}, but the outbox is in "
                f"{connection.alias!r}, so a rollback would not remove the record: see HOLDFAST['DATABASE']"
            )
        _change(connection, self._put_sql, row)

    def resend(self, topic: str | None) -> int:
        """Return the rows that were set aside to the relay, and count them."""
        return int(_change(connections[database_alias()], self._resend_sql, {"topic": topic}))

    def connect(self) -> Any:
        """Open a connection for the relay alone. Django must not renew it, because it holds the lock."""
        connection = connections.create_connection(database_alias())
        connection.ensure_connection()
        return connection

    def _dialect(self, connection: Any) -> Dialect:
        return (dialect_for_sqlite if connection.vendor == "sqlite" else dialect_for_postgres)(self.table)

    _query = staticmethod(_query)
    _change = staticmethod(_change)


class Inbox(Marks):
    """Keeps a group's inbox in the project's database."""

    def __init__(self, group: str) -> None:
        super().__init__(group)
        self.alias = database_alias()
        is_sqlite = connections[self.alias].vendor == "sqlite"
        self._sql: Statements = (for_sqlite if is_sqlite else for_postgres)(self.table)

    def begin(self, record: Record) -> bool:
        """Mark a record as handled in the current transaction. Return False if it was handled before."""
        return self._run(self._beginning(self._sql, record))

    def prune(self, offsets: Mapping[tuple[str, int], int]) -> None:
        """Delete the old marks below the group's offsets."""
        self._run(self._pruning(self._sql, list(self.pruned(offsets, None))))

    def _run(self, steps: Steps[_T]) -> _T:
        connection = connections[self.alias]
        return run(steps, lambda *given: _query(connection, *given)[0][0], partial(_change, connection))


def open_transactions() -> list[Any]:
    """Return this thread's connections that are inside ``atomic``."""
    return [each for each in connections.all(initialized_only=True) if each.in_atomic_block]

"""Keeps the inbox in the PostgreSQL or SQLite database of a SQLAlchemy 2 session, with any driver."""

from __future__ import annotations

import time
from collections.abc import Callable, Coroutine, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, overload

from holdfast.client.model.times import Duration
from holdfast.client.model.types import Record
from holdfast.database.sqlalchemy import check_transaction, execute, of_dialect, scalar, through
from holdfast.inbox.marks import KEEP, TABLE, Marks
from holdfast.inbox.pending import Pending
from holdfast.inbox.statements import Steps, for_postgres, for_sqlite, run

if TYPE_CHECKING:
    from sqlalchemy import Connection, MetaData

    from holdfast.database.sqlalchemy import Async, Sync


class SqlAlchemyInbox(Marks):
    """Stores marks of handled records through your SQLAlchemy session or connection.

    With an ``AsyncSession`` or ``AsyncConnection``, the methods return coroutines.

    With SQLite, a savepoint (``begin_nested``) at the start of a transaction commits on release, together
    with its marks. SQLAlchemy's notes on SQLite show how to configure the engine to prevent that.

    Pass your ``MetaData`` as ``metadata``, so that Alembic creates the table and does not drop it.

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
        metadata: MetaData | None = None,
    ) -> None:
        super().__init__(consumer, table=table, keep=keep, now=now)
        self._sql = {"postgresql": for_postgres(table), "sqlite": for_sqlite(table)}
        if metadata is not None:
            from holdfast.database.metadata import declare_inbox  # noqa: PLC0415

            declare_inbox(metadata, table)

    @overload
    def create(self, session: Sync) -> None: ...
    @overload
    def create(self, session: Async) -> Coroutine[Any, Any, None]: ...
    def create(self, session: Sync | Async) -> Coroutine[Any, Any, None] | None:
        """Create the table if it does not exist, in the session's transaction.

        Raises:
            DatabaseError: the argument is not a SQLAlchemy session, or its database is not supported.
        """

        def work(connection: Connection) -> None:
            connection.exec_driver_sql(of_dialect(connection, self._sql).create)

        return through(session, work)

    @overload
    def begin(self, session: Sync, record: Record) -> bool: ...
    @overload
    def begin(self, session: Async, record: Record) -> Coroutine[Any, Any, bool]: ...
    def begin(self, session: Sync | Async, record: Record) -> bool | Coroutine[Any, Any, bool]:
        """Mark the record as handled in the session's transaction. Return False if it was handled before.

        See ``PostgresInbox.begin`` for when to roll back.

        Raises:
            ParkRecord: in a handler, another open transaction of PostgreSQL has marked the record.
            MarkExpiredError: ``prune`` may have deleted the record's mark; roll the transaction back.
            DatabaseError: the session is in AUTOCOMMIT.
            sqlalchemy.exc.DBAPIError: the database refused.
        """
        result = through(session, lambda connection: self._begin_all(connection, [record])[0])
        return result if isinstance(result, bool) else Pending(result)

    @overload
    def prune(
        self, session: Sync, floors: Mapping[tuple[str, int], int], *, keep: Duration | None = None
    ) -> int: ...
    @overload
    def prune(
        self, session: Async, floors: Mapping[tuple[str, int], int], *, keep: Duration | None = None
    ) -> Coroutine[Any, Any, int]: ...
    def prune(
        self,
        session: Sync | Async,
        floors: Mapping[tuple[str, int], int],
        *,
        keep: Duration | None = None,
    ) -> int | Coroutine[Any, Any, int]:
        """Delete marks below the committed offsets ``floors`` and older than ``keep``. Return their number.

        ``keep`` defaults to the inbox's. Afterwards, ``begin`` refuses the pruned records.

        Raises:
            DatabaseError: the argument is not a SQLAlchemy session, or its database is not supported.
            InvalidArgumentError: the time is out of range.
        """
        every = list(self.pruned(floors, keep))

        def work(connection: Connection) -> int:
            return _run(connection, self._pruning(of_dialect(connection, self._sql), every))

        return through(session, work)

    def _begin_all(self, connection: Connection, records: list[Record]) -> list[bool]:
        """Mark records as ``begin`` does, and tell of each whether it is new."""
        statements = of_dialect(connection, self._sql)
        check_transaction(connection)
        return _run(connection, self._beginning(statements, records))

    def _forget(self, connection: Connection, marks: Iterable[tuple[str, int, int, int]]) -> None:
        """Delete the marks of a ``TestBus``, so that records at the same places count as new."""
        if connection.dialect.name == "postgresql":
            # The test's own open transaction may hold a lock, and cannot end while the test waits here.
            connection.exec_driver_sql("SET LOCAL lock_timeout = '1s'")
        for mark in marks:
            execute(connection, of_dialect(connection, self._sql).forget, self._at(*mark))


def _run[T](connection: Connection, steps: Steps[T]) -> T:
    return run(steps, partial(scalar, connection), partial(execute, connection))

"""The inbox in the database of a SQLAlchemy 2 session: PostgreSQL or SQLite, whatever the driver."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, overload

from holdfast.client.model.times import Duration
from holdfast.client.model.types import Record
from holdfast.database.sqlalchemy import check_transaction, execute, of_dialect, through
from holdfast.inbox.marks import KEEP, TABLE, Marks, for_postgres, for_sqlite

if TYPE_CHECKING:
    from sqlalchemy import Connection, MetaData

    from holdfast.database.sqlalchemy import Async, Sync


class SqlAlchemyInbox(Marks):
    """Stores marks of handled records through your SQLAlchemy session or connection.

    With an ``AsyncSession`` or ``AsyncConnection``, the methods return awaitables.

    With SQLite, a savepoint (``begin_nested``) at the start of a transaction commits when it is released, and
    so does a mark in it. SQLAlchemy's notes on SQLite show how to configure the engine to prevent that.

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
    def create(self, session: Async) -> Awaitable[None]: ...
    def create(self, session: Sync | Async) -> Awaitable[None] | None:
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
    def begin(self, session: Async, record: Record) -> Awaitable[bool]: ...
    def begin(self, session: Sync | Async, record: Record) -> bool | Awaitable[bool]:
        """Mark the record as handled in the session's transaction. Return False if it was handled before.

        Raises:
            MarkExpiredError: the record is replayed and older than ``keep``; roll the transaction back.
            DatabaseError: the session is in AUTOCOMMIT.
            sqlalchemy.exc.DBAPIError: the database refused.
        """
        mark = self.mark(record)

        def work(connection: Connection) -> bool:
            statements = of_dialect(connection, self._sql)
            check_transaction(connection)
            return self.is_new(record, marked_now=execute(connection, statements.begin, mark) == 1)

        return through(session, work)

    @overload
    def prune(
        self, session: Sync, floors: Mapping[tuple[str, int], int], *, keep: Duration | None = None
    ) -> int: ...
    @overload
    def prune(
        self, session: Async, floors: Mapping[tuple[str, int], int], *, keep: Duration | None = None
    ) -> Awaitable[int]: ...
    def prune(
        self,
        session: Sync | Async,
        floors: Mapping[tuple[str, int], int],
        *,
        keep: Duration | None = None,
    ) -> int | Awaitable[int]:
        """Delete the marks below a group's offsets that are older than ``keep``, and return their number.

        Without ``keep``, the inbox's own ``keep`` applies.

        Raises:
            DatabaseError: the argument is not a SQLAlchemy session, or its database is not supported.
            InvalidArgumentError: the time is out of range.
        """
        every = list(self.pruned(floors, keep))

        def work(connection: Connection) -> int:
            statements = of_dialect(connection, self._sql)
            return sum(execute(connection, statements.prune, values) for values in every)

        return through(session, work)

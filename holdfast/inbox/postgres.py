"""The inbox in PostgreSQL, by psycopg 3."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any, overload

from holdfast.client.model.times import Duration
from holdfast.client.model.types import Record
from holdfast.database.postgres import (
    check_transaction,
    check_transaction_async,
    is_async,
    plain,
    tuple_rows,
)
from holdfast.inbox.marks import KEEP, TABLE, Marks, for_postgres

if TYPE_CHECKING:
    from holdfast.database.postgres import Async, Sync


class PostgresInbox(Marks):
    """Stores marks of handled records in your PostgreSQL database.

    With an asynchronous psycopg connection, the methods return awaitables.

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
        self._sql = for_postgres(table).for_psycopg()

    @overload
    def create(self, connection: Sync) -> None: ...
    @overload
    def create(self, connection: Async) -> Awaitable[None]: ...
    def create(self, connection: Sync | Async) -> Awaitable[None] | None:
        """Create the table if it does not exist. Concurrent calls are safe.

        Raises:
            DatabaseError: the connection is not a psycopg connection.
        """
        if is_async(connection):
            return self._create(connection)
        with plain(connection).cursor() as cursor:
            cursor.execute(self._sql.create)
        return None

    @overload
    def begin(self, connection: Sync, record: Record) -> bool: ...
    @overload
    def begin(self, connection: Async, record: Record) -> Awaitable[bool]: ...
    def begin(self, connection: Sync | Async, record: Record) -> bool | Awaitable[bool]:
        """Mark the record as handled in the current transaction. Return False if it was handled before.

        Waits while another transaction that has begun with the record is open.

        Raises:
            MarkExpiredError: the record is replayed and older than ``keep``; roll the transaction back.
            DatabaseError: the connection is in autocommit, outside of ``transaction()``.
            psycopg.Error: the database refused; at REPEATABLE READ and above also when another
                transaction has handled the record meanwhile.
        """
        if is_async(connection):
            return self._begin(connection, record)
        check_transaction(plain(connection))
        with plain(connection).cursor(row_factory=tuple_rows()) as cursor:
            cursor.execute(self._sql.begin + _RETURNING, self.mark(record))
            return self.is_new(record, marked_now=cursor.fetchone() is not None)

    @overload
    def prune(
        self,
        connection: Sync,
        floors: Mapping[tuple[str, int], int],
        *,
        keep: Duration | None = None,
    ) -> int: ...
    @overload
    def prune(
        self,
        connection: Async,
        floors: Mapping[tuple[str, int], int],
        *,
        keep: Duration | None = None,
    ) -> Awaitable[int]: ...
    def prune(
        self,
        connection: Sync | Async,
        floors: Mapping[tuple[str, int], int],
        *,
        keep: Duration | None = None,
    ) -> int | Awaitable[int]:
        """Delete the marks below a group's offsets that are older than ``keep``, and return their number.

        Without ``keep``, the inbox's own ``keep`` applies.

        Raises:
            DatabaseError: the connection is not a psycopg connection.
            InvalidArgumentError: the time is out of range.
        """
        every = list(self.pruned(floors, keep))
        if is_async(connection):
            return self._prune(connection, every)
        gone = 0
        with plain(connection).cursor(row_factory=tuple_rows()) as cursor:
            for values in every:
                cursor.execute(self._sql.prune + _RETURNING, values)
                gone += len(cursor.fetchall())
        return gone

    async def _create(self, connection: Async) -> None:
        async with connection.cursor() as cursor:
            await cursor.execute(self._sql.create)

    async def _begin(self, connection: Async, record: Record) -> bool:
        await check_transaction_async(connection)
        async with connection.cursor(row_factory=tuple_rows()) as cursor:
            await cursor.execute(self._sql.begin + _RETURNING, self.mark(record))
            return self.is_new(record, marked_now=await cursor.fetchone() is not None)

    async def _prune(self, connection: Async, every: list[dict[str, Any]]) -> int:
        gone = 0
        async with connection.cursor(row_factory=tuple_rows()) as cursor:
            for values in every:
                await cursor.execute(self._sql.prune + _RETURNING, values)
                gone += len(await cursor.fetchall())
        return gone


#: A count of rows is not known yet within a pipeline; rows are.
_RETURNING = " RETURNING 1"

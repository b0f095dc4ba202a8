"""Keeps the inbox in PostgreSQL, through psycopg 3."""

from __future__ import annotations

import time
from collections.abc import Callable, Coroutine, Mapping
from typing import TYPE_CHECKING, Any, cast, overload

from holdfast.client.model.times import Duration
from holdfast.client.model.types import Record
from holdfast.database.postgres import (
    check_transaction,
    check_transaction_async,
    is_async,
    plain,
    tuple_rows,
)
from holdfast.database.styles import for_psycopg
from holdfast.inbox.marks import KEEP, TABLE, Marks
from holdfast.inbox.pending import Pending
from holdfast.inbox.statements import Statements, Steps, for_postgres, is_query, run

if TYPE_CHECKING:
    from holdfast.database.postgres import Async, Sync


class PostgresInbox(Marks):
    """Stores marks of handled records in your PostgreSQL database.

    With an asynchronous psycopg connection, the methods return coroutines.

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
        create, *steps = for_postgres(table)
        self._sql = Statements(create, *(for_psycopg(_as_query(text)) for text in steps))

    @overload
    def create(self, connection: Sync) -> None: ...
    @overload
    def create(self, connection: Async) -> Coroutine[Any, Any, None]: ...
    def create(self, connection: Sync | Async) -> Coroutine[Any, Any, None] | None:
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
    def begin(self, connection: Async, record: Record) -> Coroutine[Any, Any, bool]: ...
    def begin(self, connection: Sync | Async, record: Record) -> bool | Coroutine[Any, Any, bool]:
        """Mark the record as handled in the current transaction. Return False if it was handled before.

        If another open transaction has marked the record, a handler's record is parked; outside of handlers,
        the call waits. Roll back after ``nack``, ``park`` or ``release``, or if you stop for ``given_up`` or
        ``lost``. Otherwise the mark makes the inbox skip the retry.

        Raises:
            ParkRecord: the record was parked; roll the transaction back.
            MarkExpiredError: ``prune`` may have deleted the record's mark; roll the transaction back.
            DatabaseError: the connection is in autocommit, outside of ``transaction()``.
            psycopg.Error: the database failed. Outside of handlers, at REPEATABLE READ and above, this also
                happens if another transaction handled the record meanwhile.
        """
        if is_async(connection):
            return Pending(self._begin(connection, record))
        check_transaction(plain(connection))
        return _run(plain(connection), self._beginning(self._sql, [record]))[0]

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
    ) -> Coroutine[Any, Any, int]: ...
    def prune(
        self,
        connection: Sync | Async,
        floors: Mapping[tuple[str, int], int],
        *,
        keep: Duration | None = None,
    ) -> int | Coroutine[Any, Any, int]:
        """Delete marks below the committed offsets ``floors`` and older than ``keep``. Return their number.

        ``keep`` defaults to the inbox's. Afterwards, ``begin`` refuses the pruned records.

        Raises:
            DatabaseError: the connection is not a psycopg connection.
            InvalidArgumentError: the time is out of range.
        """
        steps = self._pruning(self._sql, list(self.pruned(floors, keep)))
        return _run_async(connection, steps) if is_async(connection) else _run(plain(connection), steps)

    async def _create(self, connection: Async) -> None:
        async with connection.cursor() as cursor:
            await cursor.execute(self._sql.create)

    async def _begin(self, connection: Async, record: Record) -> bool:
        await check_transaction_async(connection)
        return (await _run_async(connection, self._beginning(self._sql, [record])))[0]


def _as_query(text: str) -> str:
    """Make a change select its number of rows, because ``rowcount`` is not known within a pipeline."""
    return text if is_query(text) else f"WITH done AS ({text} RETURNING 1) SELECT count(*) FROM done"


def _run[T](connection: Sync, steps: Steps[T]) -> T:
    with connection.cursor(row_factory=tuple_rows()) as cursor:

        def query(text: str, values: Any) -> Any:
            return cursor.execute(text, values).fetchall()[0][0]

        return run(steps, query, query)


async def _run_async[T](connection: Async, steps: Steps[T]) -> T:
    async with connection.cursor(row_factory=tuple_rows()) as cursor:
        try:
            text, values = next(steps)
            while True:
                try:
                    await cursor.execute(text, values)
                    answer = (await cursor.fetchall())[0][0]
                except Exception as error:  # noqa: BLE001  (the steps raise it, or its replacement)
                    text, values = steps.throw(error)
                else:
                    text, values = steps.send(answer)
        except StopIteration as end:
            return cast("T", end.value)

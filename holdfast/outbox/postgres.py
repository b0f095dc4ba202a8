"""Keeps the outbox in PostgreSQL, through psycopg 3."""

from __future__ import annotations

from collections.abc import Coroutine, Iterable, Mapping
from typing import TYPE_CHECKING, Any, overload
from weakref import WeakSet

from holdfast.client.model.encoding import Value
from holdfast.client.model.inputs import HeadersInput, Key
from holdfast.client.model.times import Time
from holdfast.database.postgres import (
    check_transaction,
    check_transaction_async,
    is_async,
    plain,
    tuple_rows,
)
from holdfast.database.styles import for_psycopg
from holdfast.outbox.pace import Location, wake
from holdfast.outbox.rows import TABLE, Dialect, Rows, dialect_for_postgres

if TYPE_CHECKING:
    from holdfast.database.postgres import Async, Sync

#: The connections that a relay has switched to autocommit.
_switched: WeakSet[Sync] = WeakSet()


class PostgresOutbox(Rows):
    """Stores records in your PostgreSQL database until a relay publishes them.

    With an asynchronous psycopg connection, the methods return coroutines. The relay needs a synchronous
    connection.

    Raises:
        InvalidArgumentError: the table's name is invalid.
    """

    def __init__(self, *, table: str = TABLE) -> None:
        super().__init__(table=table)
        self._only = dialect_for_postgres(table)
        self._put_sql = for_psycopg(self._put_sql)
        # By default psycopg sends an array as text, and escaping it would take most of the time.
        self._put_arrays_sql = for_psycopg(self._put_arrays_sql, binary=True)
        self._resend_sql = for_psycopg(self._resend_sql)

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
        plain(connection).execute(self._only.create)
        return None

    @overload
    def put(
        self,
        connection: Sync,
        topic: str,
        value: Value,
        *,
        key: Key | None = None,
        headers: HeadersInput = None,
        idempotency_key: Key | None = None,
        timestamp: Time | None = None,
    ) -> None: ...
    @overload
    def put(
        self,
        connection: Async,
        topic: str,
        value: Value,
        *,
        key: Key | None = None,
        headers: HeadersInput = None,
        idempotency_key: Key | None = None,
        timestamp: Time | None = None,
    ) -> Coroutine[Any, Any, None]: ...
    def put(
        self,
        connection: Sync | Async,
        topic: str,
        value: Value,
        *,
        key: Key | None = None,
        headers: HeadersInput = None,
        idempotency_key: Key | None = None,
        timestamp: Time | None = None,
    ) -> Coroutine[Any, Any, None] | None:
        """Store a record for publishing after the commit. The arguments are those of ``Client.publish``.

        Raises:
            InvalidArgumentError, RecordTooLargeError: the record is invalid or too large.
            DatabaseError: the connection is in autocommit, outside of ``transaction()``.
        """
        row = self.row(topic, value, key, headers, idempotency_key, timestamp)
        return self._insert(connection, self._put_sql, [row])

    @overload
    def put_many(
        self,
        connection: Sync,
        topic: str,
        values: Iterable[Value],
        keys: Iterable[Key | None] | None = None,
        *,
        timestamps: Iterable[Time] | None = None,
        headers: HeadersInput = None,
        idempotency_keys: Iterable[Key | None] | None = None,
    ) -> None: ...
    @overload
    def put_many(
        self,
        connection: Async,
        topic: str,
        values: Iterable[Value],
        keys: Iterable[Key | None] | None = None,
        *,
        timestamps: Iterable[Time] | None = None,
        headers: HeadersInput = None,
        idempotency_keys: Iterable[Key | None] | None = None,
    ) -> Coroutine[Any, Any, None]: ...
    def put_many(
        self,
        connection: Sync | Async,
        topic: str,
        values: Iterable[Value],
        keys: Iterable[Key | None] | None = None,
        *,
        timestamps: Iterable[Time] | None = None,
        headers: HeadersInput = None,
        idempotency_keys: Iterable[Key | None] | None = None,
    ) -> Coroutine[Any, Any, None] | None:
        """Store many records in their order, much faster than a loop of ``put``.

        ``keys``, ``timestamps`` and ``idempotency_keys`` have one entry for each value, and ``headers`` apply
        to every record.

        Raises:
            InvalidArgumentError, RecordTooLargeError: a record is invalid or too large, so none is stored.
            DatabaseError: the connection is in autocommit, outside of ``transaction()``.
        """
        columns = self._columns(topic, values, keys, headers, idempotency_keys, timestamps)
        return self._insert(connection, self._put_arrays_sql, columns.as_arrays())

    @overload
    def resend(self, connection: Sync, topic: str | None = None) -> int: ...
    @overload
    def resend(self, connection: Async, topic: str | None = None) -> Coroutine[Any, Any, int]: ...
    def resend(self, connection: Sync | Async, topic: str | None = None) -> int | Coroutine[Any, Any, int]:
        """Queue the set-aside rows again, and return their number. The caller commits."""
        if is_async(connection):
            return self._resend(connection, topic)
        return plain(connection).execute(self._resend_sql, {"topic": topic}).rowcount

    async def _resend(self, connection: Async, topic: str | None) -> int:
        return (await connection.execute(self._resend_sql, {"topic": topic})).rowcount

    async def _create(self, connection: Async) -> None:
        await connection.execute(self._only.create)

    def _insert(
        self, connection: Sync | Async, text: str, parameters: Iterable[Mapping[str, Any]]
    ) -> Coroutine[Any, Any, None] | None:
        if is_async(connection):
            return self._insert_async(connection, text, parameters)
        check_transaction(plain(connection))
        for each in parameters:
            plain(connection).execute(text, each)
        wake(self._location(connection))  # psycopg reports no commit, so the relay reads often from now on.
        return None

    async def _insert_async(
        self, connection: Async, text: str, parameters: Iterable[Mapping[str, Any]]
    ) -> None:
        await check_transaction_async(connection)
        for each in parameters:
            await connection.execute(text, each)
        wake(self._location(connection))

    def _prepare(self, connection: Any) -> None:
        from psycopg import Connection  # noqa: PLC0415

        if isinstance(connection, Connection) and not connection.autocommit:
            connection.commit()  # The program's `connect` may have changed settings.
            connection.autocommit = True
            _switched.add(connection)

    def _restore(self, connection: Any) -> None:
        if connection in _switched and not connection.closed:
            connection.autocommit = False
        # The idle connections of its pool are probably lost too, and the pool's check would hang on them.
        pool: Any = getattr(connection, "_pool", None)
        if hasattr(pool, "drain") and connection.broken:
            pool.drain()

    def _invalidate(self, connection: Any) -> None:
        connection.pgconn.finish()  # With `close_returns`, `close` would leave the connection open.

    def _location(self, connection: Any) -> Location:
        return Location(self.table, connection.pgconn.db.decode(errors="replace"))

    def _dialect(self, connection: Any) -> Dialect:
        return self._only

    def _query(self, connection: Any, text: str, values: Mapping[str, Any]) -> list[Any]:
        with connection.cursor(row_factory=tuple_rows()) as cursor:
            return list(cursor.execute(for_psycopg(text), values).fetchall())

    def _change(self, connection: Any, text: str, values: Mapping[str, Any]) -> None:
        connection.execute(for_psycopg(text), values)

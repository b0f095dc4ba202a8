"""Checks connections of psycopg 3. The library is imported on first use, because it is optional."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeAlias, TypeGuard, cast

from holdfast.database.errors import no_connection, no_driver, no_transaction

if TYPE_CHECKING:
    import psycopg

    Sync: TypeAlias = psycopg.Connection[Any]
    Async: TypeAlias = psycopg.AsyncConnection[Any]


def is_async(connection: Any) -> TypeGuard[Async]:
    """Tell whether a psycopg connection is asynchronous.

    Raises:
        DatabaseError: the object is no psycopg connection, or psycopg is not installed.
    """
    try:
        import psycopg  # noqa: PLC0415
    except ImportError as error:
        raise no_driver("psycopg", "psycopg[binary]") from error
    if isinstance(connection, psycopg.AsyncConnection):
        return True
    if isinstance(connection, psycopg.Connection):
        return False
    raise no_connection(connection, "a connection of psycopg 3")


def plain(connection: Sync | Async) -> Sync:
    """Tell the type checker that a connection is synchronous."""
    return cast("Sync", connection)


def check_transaction(connection: Sync) -> None:
    """
    Raises:
        DatabaseError: each statement would be committed by itself.
    """
    if _status_is_open(connection):
        with connection.pipeline():
            pass  # Entering the pipeline again waits for the statements that are in flight.
    _check_status(connection)


async def check_transaction_async(connection: Async) -> None:
    """Do what ``check_transaction`` does, for an asynchronous connection."""
    if _status_is_open(connection):
        async with connection.pipeline():
            pass
    _check_status(connection)


def _status_is_open(connection: Sync | Async) -> bool:
    """Tell whether the transaction's status is unknown, because a pipeline has statements under way."""
    from psycopg.pq import TransactionStatus  # noqa: PLC0415

    return connection.autocommit and connection.info.transaction_status == TransactionStatus.ACTIVE


def _check_status(connection: Sync | Async) -> None:
    from psycopg.pq import TransactionStatus  # noqa: PLC0415

    if connection.autocommit and connection.info.transaction_status == TransactionStatus.IDLE:
        raise no_transaction("call it within `with connection.transaction():`")


def close_and_return(connection: Any) -> None:
    """Close a connection of any kind. If psycopg's pool has lent it, let that pool replace it.

    By default, that pool does not notice a ``close``, and keeps the connection's place empty for good. Nor
    does it notice a second return of a closed connection, and so it grows by one. An open connection is never
    returned, because the program may still use it, or return it a second time.
    """
    pool: Any = getattr(connection, "_pool", None)
    # Other pools copy the name `putconn`, and a program's wrapper may keep such a pool in its own `_pool`.
    if not (hasattr(pool, "putconn") and hasattr(pool, "get_stats")):
        connection.close()
        return
    # The count includes the returns of other threads, so nothing but `close` may run between its readings.
    before = _closed_returns(pool)
    try:
        connection.close()
    finally:
        # A program's own `close` may return the connection, or only call psycopg's. The pool's count tells
        # which. A pool with `reset=` counts too late, and may then grow, which is safer than shrinking.
        is_psycopgs = getattr(connection.close, "__module__", None) == "psycopg.connection"
        only_closes = is_psycopgs or _closed_returns(pool) == before
        if only_closes and connection.closed and connection._pool is pool:
            pool.putconn(connection)


def _closed_returns(pool: Any) -> int:
    return int(pool.get_stats().get("returns_bad", 0))


def tuple_rows() -> Any:
    """Return the row factory for tuples, because the connection's owner may have set another one."""
    from psycopg.rows import tuple_row  # noqa: PLC0415

    return tuple_row

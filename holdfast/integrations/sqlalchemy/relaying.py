"""Gives a worker's relay a connection of its own, and notices an outbox that nobody relays."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

from sqlalchemy import Connection, Engine
from sqlalchemy.ext.asyncio import AsyncEngine

from holdfast.common.tasks import cancel
from holdfast.database.errors import DatabaseError, sqlstate_of
from holdfast.database.sockets import limiting_silence
from holdfast.database.untraced import untraced
from holdfast.integrations.connections import SESSION, shares_sessions
from holdfast.integrations.sqlalchemy.engines import connect_anew, off_loop, transact
from holdfast.outbox.link import awaiting_outbox
from holdfast.outbox.sqlalchemy import SqlAlchemyOutbox

logger = logging.getLogger("holdfast.integrations")

#: A worker without a relay looks at the outbox at this interval, and after a warning at the longer one.
_LOOK_SECONDS, _QUIET_SECONDS = 10.0, 600.0
#: PostgreSQL's codes for a missing table and a missing privilege.
_NOT_OURS = ("42P01", "42501")


class OwnOutbox(SqlAlchemyOutbox):
    """Serves one relay, whose connection never returns to a pool."""

    #: The driver's connection, once it has left the pool.
    _own: Any = None
    #: That connection is known to have a session of the database to itself.
    _is_direct = False

    def lock(self, connection: Any) -> bool:
        """Try to take the relay's lock, unless the lock and its timeouts would reach other programs."""
        if self._own is None:
            self._own = connection.connection.dbapi_connection
            connection.detach()
            if connection.dialect.name == "postgresql":
                _refuse_pooler(connection)
            self._is_direct = True
        return super().lock(connection)

    def close(self, connection: Any) -> None:
        """Close the relay's connection. Behind a pooler, the locks of its session belong to others."""
        try:
            if self._is_direct:
                super().close(connection)
            else:
                connection.close()
        finally:
            own, self._own, self._is_direct = self._own, None, False
            if own is not None:
                own.close()  # SQLAlchemy leaves a detached connection of an asynchronous driver open.


def _refuse_pooler(connection: Connection) -> None:
    with connect_anew(connection.engine) as other, limiting_silence(other):
        if shares_sessions(_session(connection), partial(_session, connection), partial(_session, other)):
            raise DatabaseError(
                "the relay cannot hold its lock through a transaction pooler, such as PgBouncer. Include a "
                "second Database instead, whose engine reaches PostgreSQL directly"
            )


def _session(connection: Connection) -> int:
    with connection.begin():
        return int(connection.exec_driver_sql(SESSION).scalar_one())


@asynccontextmanager
async def watching(engine: Engine | AsyncEngine, table: str) -> AsyncIterator[None]:
    """Warn during a block if the outbox's oldest row stays, because ``include`` may have been forgotten."""
    task = asyncio.create_task(_watch(engine, table))
    try:
        yield
    finally:
        await cancel([task])


async def _watch(engine: Engine | AsyncEngine, table: str) -> None:
    seen = None
    while True:
        await asyncio.sleep(_LOOK_SECONDS)
        try:
            before, seen = seen, await _oldest_row(engine, table)
        except Exception as error:  # noqa: BLE001  (the handlers meet and report a failing database)
            logger.debug("outbox %s: cannot look for waiting rows: %r", table, error)
            if sqlstate_of(error) in _NOT_OURS:
                return
            continue
        if seen is not None and seen == before:
            logger.warning(
                "outbox %s: row %d is not published, and this worker runs no relay: add "
                "bus.include(database). If another process relays this outbox, see that process's log",
                *(table, seen),
            )
            await asyncio.sleep(_QUIET_SECONDS)


async def _oldest_row(engine: Engine | AsyncEngine, table: str) -> int | None:
    def read(connection: Connection) -> int | None:
        return connection.exec_driver_sql(f"SELECT min(id) FROM {table} WHERE failed IS NULL").scalar()

    def look(plain: Engine) -> int | None:
        with untraced():
            return transact(plain.connect, read)

    def warn(seconds: float) -> None:
        text = "outbox %s: the database has not answered a look for waiting rows for %g s"
        logger.warning(text, table, seconds)

    # The look uses the program's pool, because a new connection for each look would cost the database more.
    with awaiting_outbox("look", table, warn):
        return await off_loop(engine, look)

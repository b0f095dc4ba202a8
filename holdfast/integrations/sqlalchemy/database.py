"""Defines ``Database``, the one object that a program's requests, handlers and worker share.

The parts for a worker are imported on first use, so that a process that only puts events loads no client.
"""

from __future__ import annotations

import logging
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from sqlalchemy import Connection, Engine, MetaData
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, async_sessionmaker
from sqlalchemy.orm import sessionmaker

from holdfast.database.errors import DatabaseError
from holdfast.errors import InvalidArgumentError
from holdfast.inbox.marks import KEEP
from holdfast.inbox.sqlalchemy import SqlAlchemyInbox
from holdfast.outbox.sqlalchemy import SqlAlchemyOutbox

if TYPE_CHECKING:
    from holdfast import Client, Handler
    from holdfast.integrations.sqlalchemy.once import Once

logger = logging.getLogger("holdfast.integrations")


class Database(SqlAlchemyOutbox):
    """Keeps an outbox and an inbox in your PostgreSQL or SQLite database. MySQL is not supported.

    ``put`` stores an event in your transaction. ``once=database`` gives a handler a session whose writes
    happen once. ``bus.include(database)`` makes a worker relay the events, in strict order.

    Args:
        sessions: your session factory, bound to one engine. Handlers are asynchronous if the factory is.
        metadata: gets the tables ``holdfast_outbox`` and ``holdfast_inbox``, so that Alembic creates them.
        keep: the seconds for which marks are kept, or ``math.inf``. This limits how far back a seek or replay
            may go.
        notify: let commits wake the relay by PostgreSQL's NOTIFY, for which the relay keeps a second
            connection. With False, the relay only polls, and a saturated database commits more.

    Raises:
        InvalidArgumentError: an argument is invalid.
    """

    def __init__(
        self,
        sessions: sessionmaker[Any] | async_sessionmaker[Any],
        metadata: MetaData,
        *,
        keep: float | str | timedelta = KEEP,
        notify: bool = True,
    ) -> None:
        if not isinstance(sessions, sessionmaker | async_sessionmaker):
            text = f"pass sessionmaker(engine) or async_sessionmaker(engine), not {type(sessions).__name__}"
            raise InvalidArgumentError(text, metadata={"field": "sessions"})
        if not isinstance(metadata, MetaData):
            text = f"pass a MetaData, such as Base.metadata, not {metadata!r}"
            raise InvalidArgumentError(text, metadata={"field": "metadata"})
        super().__init__(metadata=metadata)
        self._sessions, self._notify = sessions, notify
        self._is_async = issubclass(sessions.class_, AsyncSession)
        self._marks = SqlAlchemyInbox("any", keep=keep, metadata=metadata)
        self._now: Callable[[], float] = time.time
        #: The group that reads each topic, by the name of its inbox and the topic.
        self._readers: dict[tuple[str, str], str] = {}
        if isinstance(engine := sessions.kw.get("bind"), Engine | AsyncEngine):
            try:
                self._dialect(engine)
            except DatabaseError as error:
                # This is only a warning, because the program may still bind another engine.
                logger.warning("this Database cannot work with its engine: %s", error)

    def inbox(self, name: str | None = None, *, keep: float | str | timedelta | None = None) -> Inbox:
        """Return a value for ``once=`` whose marks have another name than the group, or their own ``keep``.

        Args:
            name: the name of the marks, such as the one that a handler gave its ``SqlAlchemyInbox`` before.
            keep: replaces the ``keep`` of the database.
        """
        return Inbox(self, name, self._marks.keep if keep is None else keep)

    def _create(self, connection: Connection) -> None:
        super()._create(connection)
        self._marks.create(connection)

    def _engine(self) -> Any:
        """Return the engine. A program may bind it late, with ``sessions.configure(bind=...)``."""
        engine = self._sessions.kw.get("bind")
        if not isinstance(engine, Engine | AsyncEngine):
            raise DatabaseError(f"the session factory must be bound to an engine, not to {engine!r}")
        if isinstance(engine, AsyncEngine) != self._is_async:
            raise DatabaseError(
                f"the session factory does not fit its {type(engine).__name__}: use sessionmaker with "
                "create_engine, or async_sessionmaker with create_async_engine"
            )
        return engine

    def _once(self, group: str, topics: Sequence[str]) -> Once:
        return self.inbox()._once(group, topics)

    @asynccontextmanager
    async def _serving(
        self,
        client: Client,
        handlers: Sequence[Handler[Any, Any]],
        *,
        relays: bool,
        stop: Callable[[], object],
    ) -> AsyncIterator[None]:
        """Serve a worker during a block; see ``WorkerDatabase``."""
        from holdfast.integrations.sqlalchemy.worker import serving  # noqa: PLC0415

        engine = self._engine()
        self._dialect(engine)
        with ExitStack() as stack:
            # In a `TestBus`, the age of a record is counted in virtual time.
            stack.callback(setattr, self, "_now", self._now)
            self._now = lambda: client.clock.now().timestamp()
            async with serving(engine, client, handlers, relays=relays, listens=self._notify, stop=stop):
                yield


@dataclass(frozen=True, slots=True)
class Inbox:
    """Names the marks of a handler, and says how long they are kept. ``Database.inbox`` makes it."""

    _database: Database
    _name: str | None
    _keep: float | str | timedelta

    def _once(self, group: str, topics: Sequence[str]) -> Once:
        from holdfast.integrations.sqlalchemy.once import AsyncOnce, Once  # noqa: PLC0415

        database, name = self._database, group if self._name is None else self._name
        marks = SqlAlchemyInbox(name, keep=self._keep, now=lambda: database._now())  # noqa: PLW0108
        for topic in topics:
            if (other := database._readers.setdefault((name, topic), group)) != group:
                raise InvalidArgumentError(
                    f"the groups {other} and {group} both mark {topic} in the inbox {name!r}, so each would "
                    "skip the records that the other has handled: give each group an inbox of its own",
                    metadata={"field": "once"},
                )
        kind = AsyncOnce if database._is_async else Once
        return kind(database, database._sessions, database._engine, marks)

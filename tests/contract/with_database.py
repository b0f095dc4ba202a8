"""Runs handlers with ``once=database`` against simulated brokers and a real PostgreSQL.

Real I/O would not keep to virtual time. So the asynchronous driver blocks while it waits for PostgreSQL, and
each call of a plain handler runs in a greenlet, which can wait for the scenario's coroutine.
"""

import asyncio
from contextlib import ExitStack

import psycopg
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker
from sqlalchemy.util import await_only, greenlet_spawn

from holdfast import Context, Record, subscriber
from holdfast.client.handlers.execution.threads import run_calls_with
from holdfast.inbox import PostgresInbox
from holdfast.integrations.sqlalchemy import Database
from tests.contract.ways import Simulated, Worker

EFFECT = sa.text("INSERT INTO effects VALUES (:value)")


class BlockingConnection(psycopg.AsyncConnection):
    async def wait(self, steps, *_, **__):
        return psycopg.waiting.wait(steps, self.pgconn.socket, interval=0.1)


class DatabaseWorker(Worker):
    def __init__(self, world):
        super().__init__(world)
        self.connections = []

    def _connect(self):
        self.connections.append(psycopg.connect(self.world.dsn))
        return self.connections[-1]

    async def _connect_async(self):
        return BlockingConnection(self._connect().pgconn)

    def handler(self):
        async def in_task(record: Record, context: Context, db: AsyncSession):
            self.context = context
            await db.execute(EFFECT, {"value": record.value.decode()})
            await self.call(record.value.decode(), record.attempt)

        def in_thread(record: Record, context: Context, db: Session):
            self.context = context
            db.execute(EFFECT, {"value": record.value.decode()})
            await_only(self.call(record.value.decode(), record.attempt))

        url, is_async = "postgresql+psycopg://", self.world.way == "async_once"
        if is_async:
            sessions = async_sessionmaker(create_async_engine(url, async_creator=self._connect_async))
        else:
            sessions = sessionmaker(sa.create_engine(url, creator=self._connect))
        once = Database(sessions, sa.MetaData())
        return subscriber("t", group="g", once=once, **self.options)(in_task if is_async else in_thread)

    run_async_once = run_sync_once = Worker.run_handler

    def end_sessions(self):
        """Close the worker's connections, as the death of its process does."""
        for connection in self.connections:
            connection.close()


class WithDatabase(Simulated):
    worker_class = DatabaseWorker

    def __init__(self, way, ordering, brokers, postgres):
        super().__init__(way, ordering, brokers)
        self.dsn, self._stack, self._calls = postgres.dsn, ExitStack(), []
        run_calls_with(lambda call: self._calls.append(asyncio.ensure_future(greenlet_spawn(call))))
        self._stack.callback(run_calls_with, None)
        self._db = self._stack.enter_context(psycopg.connect(self.dsn, autocommit=True))
        self._db.execute("DROP TABLE IF EXISTS holdfast_inbox, effects; CREATE TABLE effects (value text)")
        PostgresInbox("g").create(self._db)

    def effects(self):
        """Return the sorted values whose calls have committed."""
        return [value for (value,) in self._db.execute("SELECT value FROM effects ORDER BY value")]

    def kill(self, worker):
        worker.end_sessions()
        super().kill(worker)

    def close(self):
        with self._stack:
            for worker in self._running:
                worker.end_sessions()
            super().close()

"""Runs Django's ``subscriber`` against simulated brokers, and with ``once`` against a real PostgreSQL.

A real thread would not keep to virtual time. So each call of the plain handler runs in a greenlet, which can
wait for the scenario's coroutine. Inside an event loop, Django gives each call its own connection.
"""

import asyncio
import os
from contextlib import ExitStack
from types import SimpleNamespace
from unittest.mock import patch

import psycopg
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy.util import await_only, greenlet_spawn

import holdfast
from holdfast import Record
from holdfast.client.handlers.execution.threads import run_calls_with
from holdfast.inbox import PostgresInbox
from tests.contract.ways import Simulated, Worker
from tests.support.django_setup import set_up_django

ALIAS = "contract"


class DjangoWorker(Worker):
    def __init__(self, world):
        super().__init__(world)
        self.sessions = []

    def handler(self):
        from django.db import connections

        from holdfast.integrations.django import subscriber
        from holdfast.integrations.django.project import fresh_connections

        once = self.world.way == "django_once"

        @subscriber("t", group="g", once=once, around=fresh_connections, **self.options)
        def handle(record: Record, context: holdfast.Context):
            self.context = context
            if once:
                self.sessions.append(connections[ALIAS].connection)
                self.sessions[-1].execute("INSERT INTO effects VALUES (%s)", [record.value.decode()])
            await_only(self.call(record.value.decode(), record.attempt))

        return handle

    run_django = run_django_once = Worker.run_handler

    def end_sessions(self):
        """Close the worker's connections, as the death of its process does."""
        for session in self.sessions:
            session.close()


class InDjango(Simulated):
    worker_class = DjangoWorker

    def __init__(self, way, ordering, brokers, postgres):
        super().__init__(way, ordering, brokers)
        set_up_django()
        self._stack, self._calls = ExitStack(), []
        # Each worker has its own client, so the project's client must not collect the handlers.
        unbound = SimpleNamespace(subscriber=holdfast.subscriber)
        self._stack.enter_context(
            patch("holdfast.integrations.django.events.project_client", lambda: unbound)
        )
        run_calls_with(lambda call: self._calls.append(asyncio.ensure_future(greenlet_spawn(call))))
        self._stack.callback(run_calls_with, None)
        if postgres is not None:
            self._use(postgres)

    def _use(self, postgres):
        from django.db import connections
        from django.test import override_settings

        enter = self._stack.enter_context
        self._db = enter(psycopg.connect(postgres.dsn, autocommit=True))
        self._db.execute("DROP TABLE IF EXISTS holdfast_inbox, effects; CREATE TABLE effects (value text)")
        PostgresInbox("g").create(self._db)
        options = conninfo_to_dict(postgres.dsn)
        database = {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": options.pop("dbname"),
            "OPTIONS": options,
        }
        enter(patch.dict(connections.settings, {ALIAS: connections.settings["default"] | database}))
        enter(patch.dict(os.environ, DJANGO_ALLOW_ASYNC_UNSAFE="1"))
        enter(override_settings(HOLDFAST={"DATABASE": ALIAS}))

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

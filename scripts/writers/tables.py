"""Fills an outbox and an inbox with a row of each form: ``tables.py MAKER sqlite|postgres ADDRESS``.

``keep_tables.py`` runs this with a release's own code, so it uses only calls that every release has.
"""

from __future__ import annotations

import sqlite3
import sys
from contextlib import closing
from typing import Any

import django
import psycopg
import sqlalchemy
from django.conf import settings
from django.core.management import call_command
from opentelemetry import trace
from psycopg.conninfo import conninfo_to_dict

from holdfast import Record
from holdfast.inbox import PostgresInbox, SqlAlchemyInbox, SqliteInbox
from holdfast.outbox import PostgresOutbox, SqlAlchemyOutbox, SqliteOutbox

_TIME_US = 1_700_000_000_000_000


def declare_with_sqlalchemy(kind: str, address: str) -> None:
    """Make the tables as a migration of Alembic does."""
    metadata = sqlalchemy.MetaData()
    SqlAlchemyOutbox(metadata=metadata)
    SqlAlchemyInbox("billing", metadata=metadata)
    if kind == "sqlite":
        engine = sqlalchemy.create_engine(f"sqlite:///{address}")
    else:
        engine = sqlalchemy.create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(address))
    metadata.create_all(engine)
    engine.dispose()


def migrate_with_django(kind: str, address: str) -> None:
    """Make the tables as ``manage.py migrate`` does."""
    database: dict[str, Any] = {"ENGINE": "django.db.backends.sqlite3", "NAME": address}
    if kind == "postgres":
        options = conninfo_to_dict(address)
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": options["dbname"], "OPTIONS": options}
    settings.configure(
        INSTALLED_APPS=["holdfast.integrations.django.tables"], DATABASES={"default": database}
    )
    django.setup()
    call_command("migrate", verbosity=0)


def put_rows(outbox: Any, connection: Any) -> None:
    """Put rows with and without a key, headers, an event time, an idempotency key and a trace."""
    outbox.put(connection, "orders", b"plain")
    outbox.put(connection, "orders", b"\x00\xff", key=b"\xfe", headers=[("a", b"1"), ("a", b"\xff")])
    outbox.put(connection, "orders", b"dated", key="k", headers={"b": "2"}, timestamp=_TIME_US)
    outbox.put(connection, "orders", b"named", key="k", idempotency_key="order-1")
    span = trace.SpanContext(0xABC, 0xDEF, is_remote=False, trace_flags=trace.TraceFlags(1))
    with trace.use_span(trace.NonRecordingSpan(span)):
        outbox.put(connection, "orders", b"traced", headers={"c": "3"})
    outbox.put(connection, "orders", b"set aside")
    # A relay marks a row like this when the brokers refuse it.
    connection.execute("UPDATE holdfast_outbox SET failed = 'too large' WHERE id = 6")


def mark_records(inbox: Any, connection: Any) -> None:
    """Mark offsets 0 to 4 and a redriven copy of offset 5, and prune the first two marks."""

    def record(offset: int, headers: tuple[tuple[str, bytes], ...] = ()) -> Record:
        return Record("orders", 0, offset, None, b"", _TIME_US, _TIME_US + offset, headers)

    origin = {"topic": "orders", "partition": 0, "offset": 5, "append-us": _TIME_US + 5, "count": 1}
    redriven = tuple((f"holdfast-redrive-{name}", str(value).encode()) for name, value in origin.items())
    for each in (*map(record, range(5)), record(7, redriven)):
        inbox.begin(connection, each)
    connection.commit()
    inbox.prune(connection, {("orders", 0): 2}, keep=0)


def main(maker: str, kind: str, address: str) -> None:
    """Make the tables, and fill them."""
    is_sqlite = kind == "sqlite"
    outbox: Any = SqliteOutbox() if is_sqlite else PostgresOutbox()
    inbox: Any = SqliteInbox("billing") if is_sqlite else PostgresInbox("billing")
    with closing(sqlite3.connect(address) if is_sqlite else psycopg.connect(address)) as connection:
        if maker == "django":
            migrate_with_django(kind, address)
        elif maker == "sqlalchemy":
            declare_with_sqlalchemy(kind, address)
        else:
            outbox.create(connection)
            inbox.create(connection)
        put_rows(outbox, connection)
        mark_records(inbox, connection)
        connection.commit()


if __name__ == "__main__":
    main(*sys.argv[1:])

"""Runs Django's handlers on connections to a former primary, and then in read-only transactions.

Its arguments are the name of a database, which chooses the settings; a link to the folder of the former
primary's socket; and the folder of the primary's socket.
"""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command
from django.db import InternalError, connection, connections, transaction

import holdfast
from holdfast.testing import TestBus

kind, address, primary = sys.argv[1:]
THREADS = 4
if kind == "psycopg2":
    sys.modules["psycopg"] = None
if kind == "pool_without_drain":
    import psycopg_pool

    del psycopg_pool.ConnectionPool.drain
direct = {"ENGINE": "django.db.backends.postgresql", "NAME": kind, "USER": "holdfast", "HOST": primary}
chosen = {"OPTIONS": {"pool": {"min_size": THREADS}}} if "pool" in kind else {"CONN_MAX_AGE": None}
settings.configure(
    INSTALLED_APPS=["holdfast.integrations.django", "holdfast.integrations.django.tables"],
    DATABASES={"default": direct | chosen | {"HOST": address, "CONN_HEALTH_CHECKS": True}, "direct": direct},
    HOLDFAST={},
)
django.setup()
call_command("migrate", database="direct", verbosity=0)

from holdfast.integrations import switchovers  # noqa: E402
from holdfast.integrations.django import publish, subscriber  # noqa: E402
from holdfast.integrations.django.project import fresh_connections, project_client  # noqa: E402
from holdfast.integrations.django.tables.models import Outbox  # noqa: E402

switchovers._PAUSE_SECONDS = 0
former, together, refusals = Path(address).readlink(), threading.Barrier(THREADS, timeout=30), []


def point_at(folder):
    Path(address).unlink()
    Path(address).symlink_to(folder)


def call(step):
    """Act as a handler that catches a refusal, and return its session."""
    with fresh_connections(), connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        (session,) = cursor.fetchone()
        if step != "write alone":
            together.wait()  # Each thread now has a connection.
        try:
            with transaction.atomic():
                if step == "write in vain":
                    cursor.execute("SET TRANSACTION READ ONLY")
                if step != "read":
                    publish("written", step)
        except InternalError:
            refusals.append(step)
    return session


# A `TestBus` makes one call at a time, so these threads stand in for those of a worker.
with ThreadPoolExecutor(THREADS) as threads:

    def play(step, count=THREADS):
        return set(threads.map(call, [step] * count))

    play("read")
    point_at(primary)
    # Without `drain`, each connection of a pool must fail once.
    first, count = ("write", THREADS) if kind == "pool_without_drain" else ("write alone", 1)
    play(first, count)
    kept = play("write")
    assert refusals == [first] * count, refusals
    assert Outbox.objects.using("direct").count() == THREADS

    assert play("write in vain") == play("read") == kept
    assert refusals.count("write in vain") == THREADS


@subscriber("orders", group="billing", once=True, retry=holdfast.Retry(attempts=9), dead_letter="dead")
def bill(order: str):
    publish("invoices", order)


@subscriber("greetings", group="greeting")
def connect(_: str):
    if connection.pool:
        connection.pool.open(wait=True)
    connection.ensure_connection()


@project_client().subscriber(
    "invoices", group="mailing", retry=holdfast.Retry(attempts=2), dead_letter="dead"
)
async def mail(_: str):
    """Run on the event loop, where Django refuses to close a connection."""


connection.close_pool()
point_at(former)
with TestBus(project_client(), patience=60) as test:
    test.publish("greetings", "a")
    test.settle()
    point_at(primary)
    test.publish("orders", "a")
    test.advance(60)
    assert test.attempts("billing") == [1, 2] or kind == "pool_without_drain", test.attempts("billing")
    test.publish("invoices", "b")
    test.advance(60)
    assert test.attempts("mailing") == [1], test.attempts("mailing")
assert Outbox.objects.using("direct").filter(topic="invoices").count() == 1
connections.close_all()
connection.close_pool()

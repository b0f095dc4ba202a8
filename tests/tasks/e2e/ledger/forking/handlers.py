"""Defines a handler that forks inside its transaction."""

import multiprocessing
import signal

from django.db import connection, transaction

from holdfast.integrations.django import subscriber
from ledger.models import Entry


def session():
    with connection.cursor() as cursor:
        return cursor.execute("SELECT pg_backend_pid()").fetchone()[0]


def write_and_stay(parents_session):
    with transaction.atomic():
        Entry.objects.create(text=f"the child shares its session: {session() == parents_session}")
    connection.close()
    signal.pause()


@subscriber("forks", group="fork", once=True)
def fork(_: str):
    child = multiprocessing.get_context("fork").Process(target=write_and_stay, args=[session()])
    child.start()
    child.join()

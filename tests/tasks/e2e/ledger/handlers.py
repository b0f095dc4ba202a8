"""Defines the project's handlers and its task. A record's value says how its handler misbehaves."""

from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Literal

from django.db import DatabaseError, connection, transaction

import holdfast
from holdfast.integrations.django import publish, subscriber
from holdfast.integrations.django.framework import base

from .models import Entry

TWICE = {"retry": holdfast.Retry(attempts=2), "dead_letter": "dead", "ordering": "none"}
attempts = []
#: Holds what a test wants the next call of ``job`` to do with its context.
steps = []
batches = []


@contextmanager
def count_attempt(context):
    attempts.append(context.attempt)
    yield


@subscriber("payments", group="book", once=True, around=count_attempt, **TWICE)
def book(text: str):
    Entry.objects.create(text=text)
    publish("booked", f"{text} in attempt {attempts[-1]}")
    if text == "fails once" and attempts[-1] == 1:
        raise ConnectionError
    if text == "hides an error":
        with suppress(DatabaseError):
            Entry.objects.create(text=None)
    return (each for each in text) if text == "returns a generator" else None


@subscriber("jobs", group="job", once=True, **TWICE)
def job(text: str, context: holdfast.Context):
    Entry.objects.create(text="first call" if steps else "last call")
    if steps:
        steps.pop()(context)


@subscriber("lines", group="sum", once=True, batch=4, max_wait=1, **TWICE | {"ordering": "partition"})
def add_up(texts: list[str], records: list[holdfast.Record]):
    batches.append(texts)
    for text, record in zip(texts, records, strict=True):
        Entry.objects.create(text=f"{text} in attempt {record.attempt}")
        if text == "reject":
            record.reject()
        elif len(batches) > 1 or text in ("a", "b"):
            record.ack()
        elif text == "raise":
            raise ConnectionError
        elif text == "hide an error":
            with suppress(DatabaseError):
                Entry.objects.create(text=None)
        elif text == "release":
            record.release()
        else:
            getattr(record, text)(1)


@holdfast.subscriber("notes", group="note", **TWICE)
def note(text: str):
    with transaction.atomic(durable=True):
        Entry.objects.create(text=text)
        transaction.on_commit(lambda: Entry.objects.create(text="after the commit"))
    if text == "fails":
        raise ConnectionError
    if text == "bad SQL":
        connection.cursor().execute("SELECT * FROM missing")


@dataclass
class Opened:
    type: Literal["opened"]


@dataclass
class Closed:
    type: Literal["closed"]


@subscriber("accounts", group="account", once=True)
def open_account(event: Opened):
    Entry.objects.create(text=event.type)


@subscriber("accounts", group="account", once=True)
def close_account(event: Closed):
    Entry.objects.create(text=event.type)


@base.task
def write(text):
    Entry.objects.create(text=text)

"""Holds the project's tests of the answers to frequent questions; see ``cases.py``."""

import json
import sys
import tomllib
from contextlib import closing
from unittest.mock import patch

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import OperationalError, connection, connections, transaction
from django.http import JsonResponse
from recipes import GUIDE, recipe

from holdfast.integrations.django import bus, publish, publish_many
from holdfast.integrations.django.framework import base
from holdfast.integrations.django.tables.models import Outbox
from holdfast.testing.django import project_test_bus

from .models import Entry, Invoice

IMPORTS = {"transaction": transaction, "Invoice": Invoice}


@base.task
def note(text="hourly"):
    if not text:
        raise ValueError("the text is empty")
    Entry.objects.create(text=text)


def test_an_async_view_commits_a_row_with_its_event_and_needs_no_broker(db, rf):
    views = recipe(
        "async", publish=publish, sync_to_async=sync_to_async, JsonResponse=JsonResponse, **IMPORTS
    )
    request = rf.post("/", {"email": "ada@example.org"})
    async_to_sync(views.create_invoice)(request)
    with patch.object(views, "publish", side_effect=MemoryError), pytest.raises(MemoryError):
        async_to_sync(views.create_invoice)(request)
    assert (Invoice.objects.count(), Outbox.objects.count()) == (1, 1)


def test_a_backfill_publishes_each_row_once(django_bus):
    bus.create_topic("invoice-states", idempotency_ttl="1d")
    rows = Invoice.objects.bulk_create(Invoice() for _ in range(501))
    recipe("backfill", publish_many=publish_many, **IMPORTS).backfill()
    django_bus.settle()
    published = [json.loads(each.value)["pk"] for each in django_bus.records("invoice-states")]
    assert published == [each.pk for each in rows]


@pytest.mark.django_db(transaction=True)
def test_a_row_cannot_change_while_a_backfill_publishes_it():
    if connection.vendor != "postgresql":
        pytest.skip("SQLite has no locks of rows")

    def change_rows(*_):
        with closing(connections.create_connection("default")) as other, other.cursor() as cursor:
            cursor.execute("SELECT 1 FROM ledger_invoice FOR UPDATE NOWAIT")

    Invoice.objects.create()
    with pytest.raises(OperationalError, match="lock"):
        recipe("backfill", publish_many=change_rows, **IMPORTS).backfill()


def test_a_schedule_runs_a_task_every_hour(django_bus):
    setup = tomllib.loads(GUIDE.read_text().partition("```toml")[2].partition("```")[0])
    ((name, schedule),) = setup["schedules"].items()
    bus.create_topic(schedule["topic"], **setup["topics"][schedule["topic"]])
    recipe("hourly", subscriber=django_bus.subscriber, clean_up=note)
    bus.set_schedule(name, **schedule)
    django_bus.advance(((bus.schedules()[0].next_at - bus.clock.now()).total_seconds()) + 5)
    assert Entry.objects.count() == 1


def test_an_alias_runs_the_tasks_that_were_queued_under_an_old_name(django_bus, monkeypatch):
    call = {"id": "1", "task": f"{__name__}.old_name", "args": ["queued"], "kwargs": {}}
    bus.publish("tasks.default", call)
    django_bus.settle()
    assert not Entry.objects.exists()
    monkeypatch.setattr(sys.modules[__name__], "old_name", note, raising=False)
    django_bus.advance(30)
    assert Entry.objects.get().text == "queued"


def test_a_second_backend_has_its_own_attempts(db, settings):
    options = {"prefix": "hasty.", "attempts": 1}
    settings.TASKS = settings.TASKS | {"hasty": settings.TASKS["default"] | {"OPTIONS": options}}
    with project_test_bus() as test:
        note.enqueue("")
        note.using(backend="hasty").enqueue("")
        test.settle()
        assert [len(test.dead_letters(topic)) for topic in ("tasks.dead", "hasty.dead")] == [0, 1]


def test_the_immediate_backend_needs_no_broker(db, settings):
    settings.TASKS = {"default": {"BACKEND": f"{base.__package__}.backends.immediate.ImmediateBackend"}}
    note.enqueue("at once")
    assert Entry.objects.get().text == "at once"

"""Holds the project's tests of Django's habits and of the guide's recipes; see ``cases.py``."""

import json
import logging
import re
import signal
import sys
from contextlib import closing, contextmanager, nullcontext
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest.mock import MagicMock, patch

import pytest
from django.core import checks, serializers
from django.core.management import CommandError, call_command, load_command_class
from django.db import close_old_connections, connection, connections, transaction
from django.db.models.signals import post_save
from django.dispatch import receiver
from django.utils import timezone
from django.utils.functional import SimpleLazyObject
from django.utils.translation import gettext_lazy, override
from recipes import recipe

import holdfast
from holdfast.errors import InvalidArgumentError
from holdfast.integrations.django import Backend, bus, pools, project, publish, worker
from holdfast.integrations.django.database import connect_anew
from holdfast.integrations.django.framework import base
from holdfast.integrations.django.management.commands import holdfast_worker
from holdfast.integrations.django.relay import ProjectRelay
from holdfast.integrations.django.tables.models import Inbox, Outbox
from holdfast.outbox import DatabaseError
from holdfast.testing import TestBus
from holdfast.testing.django import project_test_bus

from .models import Invoice

BACKEND = "holdfast.integrations.django.Backend"
virtual_now = recipe("time", pytest=pytest, bus=bus).virtual_now
reminder = recipe(
    "reminder",
    task=base.task,
    Invoice=Invoice,
    send_mail=MagicMock(),
    transaction=transaction,
    timezone=timezone,
    timedelta=timedelta,
)


def test_a_reminder_commits_with_its_row_and_the_time_is_virtual(django_bus, virtual_now):
    start = timezone.now()
    with transaction.atomic():
        reminder.bill("rolled-back@example.org")
        transaction.set_rollback(True)
    reminder.bill("late@example.org")
    reminder.bill("paid@example.org")
    django_bus.advance(timedelta(days=2))
    invoice = Invoice.objects.get(email="paid@example.org")
    invoice.paid = True
    invoice.save()
    assert ((invoice.changed - start).days, reminder.send_mail.called) == (2, False)
    assert len(bus.delayed("tasks.default")) == 2
    django_bus.advance(timedelta(days=1, seconds=5))
    assert [call.args[3] for call in reminder.send_mail.call_args_list] == [["late@example.org"]]


@pytest.mark.django_db(transaction=True)
def test_a_plain_handler_gets_over_a_broken_connection():
    if connection.vendor != "postgresql":
        pytest.skip("SQLite has no server")
    own = holdfast.connect_sync("127.0.0.1:1", lazy=True)
    names = {"contextmanager": contextmanager, "close_old_connections": close_old_connections}
    recipe("connections", bus=own, Invoice=Invoice, **names)
    pk = Invoice.objects.create().pk
    other = connections.create_connection("default")
    with other.cursor() as cursor:
        cursor.execute("SELECT pg_terminate_backend(%s, 10000)", [connection.connection.info.backend_pid])
    other.close()
    with TestBus(own) as test:
        test.publish("payments", pk)
        test.advance(5)
        assert test.attempts("shop.book") == [1]
    assert Invoice.objects.get().paid


def test_lazy_texts_are_published_in_the_active_language(django_bus):
    text = gettext_lazy("Monday")
    with override("de"):
        publish("booked", text, key=text, headers={"day": text})
        publish("booked", {"days": [text]})
        with pytest.raises(InvalidArgumentError, match="one value for each record"):
            bus.publish_many("booked", text)
    django_bus.settle()
    plain, nested = django_bus.records("booked")
    assert (plain.value, plain.key, plain.header_text("day")) == (b"Montag", b"Montag", "Montag")
    assert nested.value == b'{"days":["Montag"]}'


def test_the_refusal_of_a_model_instance_advises_its_pk():
    for value in (Invoice(), {"invoice": Invoice()}, SimpleLazyObject(Invoice)):
        with pytest.raises(InvalidArgumentError, match=r"model Invoice .* publish its pk"):
            publish("booked", value)
    with pytest.raises(InvalidArgumentError, match="give its pk"):
        publish("booked", 1, key=Invoice())


@pytest.mark.parametrize("at", [1_700_000_000, "1700000000", "2023-11-14T22:13:20Z"])
def test_a_mark_loads_from_a_dump_of_either_database(db, tmp_path, at):
    mark = {"consumer": "book", "topic": "payments", "part": 0, "off": 1, "append_us": 2}
    dump = [{"model": "holdfast.inbox", "pk": list(mark.values()), "fields": mark | {"at": at}}]
    (tmp_path / "dump.json").write_text(json.dumps(dump))
    call_command("loaddata", tmp_path / "dump.json", verbosity=0)
    stored = 1_700_000_000 if connection.vendor == "sqlite" else datetime.fromtimestamp(1_700_000_000, UTC)
    assert Inbox.objects.get().at == stored


@pytest.mark.parametrize("at", [1_700_000_000.25, "1700000000.25", "2023-11-14T22:13:20.250Z"])
def test_a_mark_keeps_its_fraction_through_a_dump(db, at):
    Inbox.objects.create(consumer="book", topic="payments", part=0, off=1, append_us=2, at=at)
    (loaded,) = serializers.deserialize("json", serializers.serialize("json", Inbox.objects.all()))
    loaded.save()
    at = Inbox.objects.get().at
    assert (at if connection.vendor == "sqlite" else at.timestamp()) == 1_700_000_000.25


def test_the_error_of_a_foreign_module_names_the_key_that_leaves_it_out(settings, tmp_path, monkeypatch):
    (tmp_path / "vendor").mkdir()
    (tmp_path / "vendor/handlers.py").write_text("import an_optional_package")
    monkeypatch.syspath_prepend(tmp_path)
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "vendor"]
    with pytest.raises(ModuleNotFoundError, match=r"vendor\.handlers .* HOLDFAST\['HANDLERS'\]"):
        list(project.handler_modules())
    settings.HOLDFAST = {"HANDLERS": ["ledger.handlers"]}
    assert list(project.handler_modules()) == [sys.modules["ledger.handlers"]]
    settings.HOLDFAST = {"HANDLERS": ["ledger.handler"]}
    with pytest.raises(ModuleNotFoundError, match=r"because HOLDFAST\['HANDLERS'\] lists it"):
        list(project.handler_modules())
    settings.HOLDFAST = {"HANDLERS": "ledger.handlers"}
    assert "must be a list" in checks.run_checks()[0].msg


def start_worker(*arguments):
    """Do all that the worker does before it runs its handlers, and return its queues and all it includes."""
    client = MagicMock(handlers=bus.handlers)
    with (
        patch.object(holdfast_worker, "run_worker", lambda load, *_, **__: load() and 0),
        patch.object(worker, "task_handler", lambda backend, queue, _: f"{backend.alias}/{queue}"),
        patch.object(project, "project_client", lambda: client),
        patch.object(holdfast_worker.Command, "check_migrations"),
        patch.object(project, "fresh_connections", MagicMock()),
        patch("holdfast.integrations.django.backend.TaskQueues", lambda *_: MagicMock(bus=client)),
        patch.dict("holdfast.integrations.django.backend._queues", clear=True),
    ):
        call_command("holdfast_worker", *arguments)
    included = [call.args[0] for call in client.include.call_args_list]
    return [each for each in included if isinstance(each, str)], included


def test_the_worker_names_the_queues_that_it_leaves_out_and_its_advice_runs_them(settings, caplog):
    settings.TASKS = {
        "default": {"BACKEND": BACKEND, "QUEUES": []},
        "mail": {"BACKEND": BACKEND, "QUEUES": ["a", "b"], "OPTIONS": {"prefix": "mail."}},
    }
    assert start_worker()[0] == []
    advice = re.findall("`(--backend .*)`", caplog.text)
    assert advice == ["--backend default --queue NAME", "--backend mail --queue a --queue b"]
    assert [start_worker(*each.split())[0] for each in advice] == [["default/NAME"], ["mail/a", "mail/b"]]

    settings.TASKS = {alias: {"BACKEND": BACKEND, "QUEUES": ["a", "b"]} for alias in ("default", "same")}
    caplog.clear()
    assert (start_worker()[0], caplog.text) == (["default/a", "default/b"], "")
    start_worker("--queue", "a")
    assert "does not run the queues ['b'] of TASKS['default']" in caplog.text


def test_every_worker_of_a_backend_with_the_outbox_relays_it_for_all_queues(settings):
    settings.TASKS = settings.TASKS | {"default": {"BACKEND": BACKEND, "QUEUES": ["a", "b"]}}

    def relays(*arguments):
        return sum(isinstance(each, ProjectRelay) for each in start_worker(*arguments)[1])

    with patch.object(Backend, "admit_relay", autospec=True) as admit:
        assert relays("--queue", "a") == 1
    assert [call.args[1] for call in admit.call_args_list if call.args[0].uses_outbox] == ["a", "b"]
    assert (relays(), relays("--backend", "direct", "--queue", "default")) == (1, 0)


def test_the_worker_names_a_listed_module_without_handlers(settings, caplog):
    settings.HOLDFAST = {"HANDLERS": ["ledger.handlers", "ledger", "ledger.models"]}
    start_worker()
    assert re.findall(r"lists (\S+), which has no handler", caplog.text) == ["ledger.models"]


def test_the_worker_names_the_options_that_the_projects_logging_overrides(caplog):
    start_worker()
    assert "ignores" not in caplog.text
    start_worker("--log-level", "info", "--json")  # The fixture has given the root logger a handler.
    assert "ignores --log-level and --json" in caplog.text
    with patch.object(logging.root, "handlers", []), patch.object(holdfast_worker, "logger") as logger:
        start_worker("--json")
    assert "ignores" not in str(logger.mock_calls)


def test_a_test_bus_names_the_backend_whose_tasks_it_does_not_run(db, settings, caplog):
    settings.TASKS = {
        "default": {"BACKEND": BACKEND, "QUEUES": ["a"]},
        "any": {"BACKEND": BACKEND, "QUEUES": []},
    }
    with project_test_bus():
        assert re.findall(r"run no task of (\S+)", caplog.text) == ["TASKS['any']"]


@pytest.mark.parametrize("spare", [0, -1])
def test_the_worker_warns_if_its_threads_outnumber_the_pool(caplog, spare):
    threads = 3  # The groups book, note and account have one each. The relay does not use the pool.
    pooled = SimpleNamespace(
        alias="default", vendor="postgresql", pool=SimpleNamespace(max_size=threads + spare)
    )
    oracle = SimpleNamespace(alias="legacy", vendor="oracle", pool=SimpleNamespace(max=1))
    handlers = [each for each in bus.handlers if each.options.group in ("book", "note", "account")]
    with (
        patch.object(pools, "connections", SimpleNamespace(all=lambda: [oracle, pooled])),
        patch.object(type(bus), "handlers", handlers),
    ):
        start_worker()
    assert ("{'max_size': 3}" in caplog.text) == (spare < 0)


@pytest.mark.parametrize(
    ("greeted_by", "sessions", "is_shared"),
    [(7, [7], False), (99, [7, *[8, 7] * 3], False), (99, [7, 7], True), (99, [7, 8, 8], True)],
    ids=["direct", "session pooling", "the last used session comes first", "a new session appears"],
)
def test_the_relay_refuses_a_transaction_pooler(greeted_by, sessions, is_shared):
    relay = start_worker()[1][0]
    pooled = MagicMock(vendor="postgresql", **{"connection.info.backend_pid": greeted_by})
    pooled.cursor().__enter__().fetchone.side_effect = [[each] for each in sessions]
    other = MagicMock(cursor=pooled.cursor)
    refusal = pytest.raises(DatabaseError, match=r"transaction pooler.*HOLDFAST\['RELAY_DATABASE'\]")
    with (
        patch.object(connections, "create_connection", side_effect=[pooled, other]),
        refusal if is_shared else nullcontext(),
    ):
        relay.connect()
    assert pooled.close.called == is_shared


def test_the_relay_connects_through_its_own_alias(settings):
    relay = start_worker()[1][0]
    settings.HOLDFAST = {"RELAY_DATABASE": "direct"}
    with (
        patch.dict(connections.settings, direct=connection.settings_dict),
        patch.object(connections, "create_connection") as create,
    ):
        create.return_value.vendor = connection.vendor
        with patch.object(pools, "_shares_sessions", return_value=False):
            relay.connect()
        del connections["direct"]
    assert {call.args for call in create.call_args_list} == {("direct",)}


def test_a_command_gets_the_address_and_the_credentials_of_the_project(
    settings, capsys, monkeypatch, tmp_path
):
    def shown(*options):
        call_command("holdfast", *options, "context", "show", "--json")
        found = json.loads(capsys.readouterr().out)
        return found["endpoints"], found.get("token_file")

    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", "127.0.0.1:1")
    assert shown() == ("127.0.0.1:1", None)
    settings.HOLDFAST = {"ADDRESS": ["127.0.0.1:2"], "OPTIONS": {"token_file": tmp_path / "token"}}
    assert shown() == ("127.0.0.1:2", str(tmp_path / "token"))
    call_command("holdfast", "context", "add", "other", "--endpoint", "127.0.0.1:3")
    capsys.readouterr()
    assert shown("--", "--context", "other") == ("127.0.0.1:3", None)
    settings.HOLDFAST = {"OPTIONS": {"context": "other"}}
    assert shown() == ("127.0.0.1:3", None)
    with pytest.raises(CommandError, match="status 2"):
        call_command("holdfast", "topic", "nonsense")

    settings.INSTALLED_APPS = ["holdfast.integrations.django"]
    settings.TASKS = {"default": {"BACKEND": BACKEND, "OPTIONS": {"address": "127.0.0.1:4"}}}
    assert shown() == ("127.0.0.1:4", None)


@pytest.mark.parametrize(
    ("program", "launcher"),
    [
        ("shop/manage.py", "python shop/manage.py"),
        ("django-admin", "django-admin"),
        ("/lib/django/__main__.py", "python -m django"),
    ],
)
def test_a_printed_command_begins_as_the_user_began(program, launcher, capsys, monkeypatch):
    def refuse(*_):
        raise InvalidArgumentError("see `holdfast topic list`")

    monkeypatch.setattr("holdfast.cli.framework.session.with_client", refuse)
    # The test's process must keep its signal handlers and its garbage collector.
    monkeypatch.setattr("holdfast.cli._prepare_process", lambda _: None)
    monkeypatch.setattr("gc.freeze", lambda: None)
    command = load_command_class("holdfast.integrations.django", "holdfast")
    with pytest.raises(SystemExit):
        command.run_from_argv([program, "holdfast", "group", "list", "--settings=ledger.settings"])
    assert f"`{launcher} holdfast topic list --settings ledger.settings`" in capsys.readouterr().err


def test_call_command_leaves_the_signal_handlers_to_its_caller():
    before = signal.getsignal(signal.SIGTERM)
    call_command("holdfast", "context", "show")
    assert signal.getsignal(signal.SIGTERM) is before


@pytest.mark.django_db(transaction=True)
def test_a_signal_commits_with_its_row_and_is_refused_without_a_transaction(django_bus, request):
    names = {"receiver": receiver, "post_save": post_save, "publish": publish, "transaction": transaction}
    signals = recipe("signal", Invoice=Invoice, **names)
    request.addfinalizer(lambda: post_save.disconnect(signals.announce, sender=Invoice))
    with patch.object(signals, "publish", lambda *_, **__: 1 / 0), pytest.raises(ZeroDivisionError):
        signals.bill("failed@example.org")
    signals.bill("ada@example.org")
    reminder.remind.enqueue(1)
    assert (Invoice.objects.count(), Outbox.objects.count()) == (1, 2)
    with pytest.raises(DatabaseError, match="publish-from-a-signal"):
        Invoice.objects.create(email="bare@example.org")
    assert Outbox.objects.all().delete()[0] == 2


@pytest.mark.skipif(connection.vendor != "postgresql", reason="SQLite has no pool")
@pytest.mark.django_db
def test_the_relay_and_the_pruning_connect_past_the_pool():
    with patch.dict(connection.settings_dict["OPTIONS"], pool=True), closing(connect_anew("default")) as own:
        assert (own.pool, own.is_usable()) == (None, True)
        assert connection.settings_dict["OPTIONS"]["pool"]

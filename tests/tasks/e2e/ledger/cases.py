"""Holds the project's own tests, which ``test_django_projects.py`` runs with pytest-django."""

import re
import sys
from datetime import timedelta
from unittest.mock import ANY, Mock, patch

import pytest
from asgiref.sync import async_to_sync
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command, load_command_class
from django.db import IntegrityError, connection, transaction
from django.db.migrations.recorder import MigrationRecorder
from django.http import HttpResponse
from django.test import TestCase
from django.test.utils import _TestState
from django.urls import path
from django.utils import timezone
from opentelemetry import trace

from holdfast import Context, RejectRecord
from holdfast.cli.run import command_tree
from holdfast.errors import FailedPreconditionError, PermissionDeniedError, RecordTooLargeError
from holdfast.inbox import PostgresInbox, SqliteInbox
from holdfast.integrations.django import Backend, bus, project, publish, publish_many, resend, subscriber
from holdfast.integrations.django.framework import task_backends
from holdfast.integrations.django.relay import ProjectRelay
from holdfast.integrations.django.tables.models import Inbox, Outbox
from holdfast.integrations.django.worker import task_handler
from holdfast.operations.readings import of_readings
from holdfast.outbox import DatabaseError, PostgresOutbox, SqliteOutbox, pace
from holdfast.testing.django import HoldfastMixin, project_test_bus

from .handlers import batches, book, steps, write
from .models import Entry

#: With the second mark, the test has no transaction around it, and every commit is real.
with_and_without_commits = pytest.mark.parametrize(
    "mode", ["savepoints", pytest.param("commits", marks=pytest.mark.django_db(transaction=True))]
)
LARGE = "x" * (1 << 20) + "x"


@pytest.fixture
def production(monkeypatch):
    """Hide that this process runs tests."""
    monkeypatch.delattr(_TestState, "saved_data")


def commit(topic, value):
    with transaction.atomic():
        publish(topic, value)


def entries():
    return list(Entry.objects.order_by("id").values_list("text", flat=True))


def values(test, topic):
    return [record.value.decode() for record in test.records(topic)]


@with_and_without_commits
def test_an_event_is_stored_if_and_only_if_its_transaction_commits(django_bus, mode):
    with transaction.atomic():
        publish("booked", "rolled back")
        transaction.set_rollback(True)
    with transaction.atomic():
        publish("booked", "100% :committed", key="k", headers={"customer": "ada"})
        with transaction.atomic():
            publish("booked", "savepoint")
            transaction.set_rollback(True)
    django_bus.settle()
    assert values(django_bus, "booked") == ["100% :committed"]
    first = django_bus.records("booked")[0]
    assert (first.key, dict(first.headers)) == (b"k", {"customer": b"ada"})
    assert not Outbox.objects.exists()


@with_and_without_commits
def test_many_events_are_stored_in_order_or_not_at_all(django_bus, mode):
    texts = ["100% :committed", "NULL", "", '{"a",\\}']
    with transaction.atomic():
        publish_many("booked", ["rolled", "back"])
        transaction.set_rollback(True)
    with transaction.atomic():
        publish_many("booked", [])
        with pytest.raises(RecordTooLargeError):
            publish_many("booked", ["valid", "invalid"], ["k", LARGE])
        publish_many("booked", texts, ["k"] * 4, headers={"customer": "ada"})
    django_bus.settle()
    assert values(django_bus, "booked") == texts
    last = django_bus.records("booked")[-1]
    assert (last.key, dict(last.headers)) == (b"k", {"customer": b"ada"})


@pytest.mark.django_db(transaction=True)
def test_in_production_many_events_outside_of_a_transaction_commit_together(production):
    with (
        patch("holdfast.outbox.new_rows._STATEMENT_ROWS", 1),
        patch("holdfast.outbox.new_rows._token", side_effect=[b"valid", None]),
        pytest.raises(IntegrityError),
    ):
        publish_many("booked", ["a", "b"])
    publish_many("booked", ["c", "d"])
    assert [bytes(row.body) for row in Outbox.objects.order_by("id")] == [b"c", b"d"]


def test_in_production_an_event_outside_of_a_transaction_is_stored_and_its_line_is_reported(
    transactional_db, django_bus, production
):
    line = sys._getframe().f_lineno
    with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(7, 9, is_remote=False))):
        publish("booked", "one", "k", headers={"customer": "ada"})
    publish_many("booked", ["many"], ["k"])
    with transaction.atomic():
        publish("booked", "safe", "k")
    django_bus.advance(61)
    one, many, _ = django_bus.records("booked")
    assert (sorted(dict(one.headers)), dict(many.headers)) == (["customer", "traceparent"], {})
    titles = [each.title.partition(" has published")[0] for each in of_readings(bus.activity())]
    assert titles == [f"{__file__}:{line + 2}", f"{__file__}:{line + 3}"]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("where", ["tests", "DEBUG"])
def test_a_publish_outside_of_a_transaction_is_refused_during_development(request, settings, where):
    if where == "DEBUG":
        request.getfixturevalue("production")
        settings.DEBUG = True
    for call in (publish, publish_many):
        with pytest.raises(DatabaseError, match=r"'booked'.*transaction.atomic\(\)"):
            call("booked", ["text"])
    assert not Outbox.objects.exists()


@pytest.mark.parametrize("kind", ["client", "async_client"])
def test_the_tests_transaction_does_not_count_for_a_view(db, request, settings, kind):
    def view(_):
        publish("booked", "text")
        return HttpResponse()

    class Routes:
        urlpatterns = (path("bare", view), path("atomic", transaction.atomic(view)))

    settings.ROOT_URLCONF = Routes
    client = request.getfixturevalue(kind)

    async def get_async(url):
        return await client.get(url)

    get = client.get if kind == "client" else async_to_sync(get_async)
    with pytest.raises(DatabaseError, match="outside of a transaction"):
        get("/bare")
    get("/atomic")
    with patch.dict(connection.settings_dict, ATOMIC_REQUESTS=True):
        get("/bare")
    publish("booked", "the test itself")
    assert Outbox.objects.count() == 3


@pytest.mark.parametrize("place", ["call", "callback", "atomic"])
def test_the_tests_transaction_does_not_count_for_a_handler(django_bus, place):
    refusals = []

    def announce():
        try:
            publish("booked", place)
        except DatabaseError as error:
            refusals.append(error)

    @django_bus.subscriber("booked", group="echo")
    def echo(text: str):
        if text == "start" and place == "callback":
            transaction.on_commit(announce)
        elif text == "start":
            (transaction.atomic(announce) if place == "atomic" else announce)()

    publish("booked", "start")
    django_bus.settle()
    publish("booked", "the test itself")
    django_bus.settle()
    assert (len(refusals), place in values(django_bus, "booked")) == (place != "atomic", place == "atomic")


@pytest.mark.django_db(transaction=True)
def test_a_commit_wakes_the_relay_of_this_process(production):
    relay = Mock()
    woken = relay.loop.call_soon_threadsafe
    with patch.dict(pace._listening, {relay: ProjectRelay()._location(connection)}):
        with transaction.atomic():
            publish("booked", "in a transaction")
            assert woken.call_count == 0
        assert woken.call_count == 1
        publish("booked", "alone")
        assert woken.call_count == 2
        transaction.set_autocommit(False)
        publish("booked", "committed by hand")
        transaction.commit()
        transaction.set_autocommit(True)
    assert Outbox.objects.count() == 3


def test_an_event_keeps_the_trace_of_its_request(django_bus):
    with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(7, 9, is_remote=False))):
        publish("booked", "traced")
    django_bus.settle()
    (record,) = django_bus.records("booked")
    assert trace.get_current_span(record.trace_context()).get_span_context().trace_id == 7


@pytest.mark.django_db(transaction=True, databases=["default", "other"])
def test_a_transaction_in_another_database_is_refused():
    with transaction.atomic("other"), pytest.raises(DatabaseError, match="in the database 'other'"):
        publish("booked", "lost")


@with_and_without_commits
def test_effects_happen_once_after_a_failure_and_after_a_seek(django_bus, mode):
    commit("payments", "fails once")
    django_bus.advance(5)
    bus.seek_group("book", None, "earliest")
    django_bus.advance(5)
    assert django_bus.attempts("book") == [1, 2, 1]
    assert entries() == ["fails once"]
    assert values(django_bus, "booked") == ["fails once in attempt 2"]


@with_and_without_commits
@pytest.mark.parametrize("text", ["hides an error", "returns a generator"])
def test_a_call_that_returns_without_its_effects_does_not_acknowledge_the_record(django_bus, mode, text):
    commit("payments", text)
    django_bus.advance(5)
    assert (len(django_bus.dead_letters("dead")), entries()) == (1, [])


def run_job(test, step):
    """Let the handler ``job`` take a step in its first call, and return the rows that remain."""
    steps[:] = [step]
    commit("jobs", "job")
    test.advance(5)
    assert not steps
    return entries()


@with_and_without_commits
@pytest.mark.parametrize(
    ("outcomes", "row"),
    [
        ("nack", "last call"),
        ("park", "last call"),
        ("release", "last call"),
        ("nack ack", "last call"),
        ("ack nack", "first call"),
        ("ack reject", "first call"),
    ],
)
def test_a_call_rolls_back_if_its_first_outcome_brings_the_record_again(django_bus, mode, outcomes, row):
    def step(context):
        for name in outcomes.split():
            getattr(context.record, name)(*[1] * (name == "park"))

    assert run_job(django_bus, step) == [row]


@pytest.mark.parametrize("raises", [True, False])
def test_a_rejection_rolls_back_so_that_the_redrive_runs(django_bus, caplog, raises):
    def step(context):
        if raises:
            raise RejectRecord("no such account")
        context.record.reject("no such account")

    assert run_job(django_bus, step) == []
    bus.redrive_dead_letters("dead")
    django_bus.settle()
    assert entries() == ["last call"]
    assert len(re.findall(r"has rejected jobs\[\d\]@0, so the writes", caplog.text)) == (not raises)


def test_a_refused_send_rolls_back(django_bus):
    bus.create_topic("pages")
    bus.set_schema("pages", {"type": "object"})
    assert run_job(django_bus, lambda _: bus.send("pages", [])) == []
    assert len(django_bus.dead_letters("dead")) == 1


@pytest.mark.parametrize("flag", ["given_up", "lost"])
@pytest.mark.parametrize(("looks", "rows"), [("before", ["first call"]), ("after", [])])
def test_a_call_rolls_back_only_if_it_has_seen_its_end(django_bus, flag, looks, rows):
    def step(context: Context):
        if looks == "before":
            assert not getattr(context, flag)
        context._work = Mock(record=context.record, **{flag: True})
        if looks == "after":
            assert getattr(context, flag)

    assert (run_job(django_bus, step), Inbox.objects.count()) == (rows, len(rows))


@with_and_without_commits
def test_a_failed_callback_is_a_final_error(django_bus, mode, caplog):
    def fail():
        raise ConnectionError("no mail")

    def step(_):
        transaction.on_commit(fail, robust=True)
        transaction.on_commit(lambda: Entry.objects.create(text="before"))
        transaction.on_commit(fail)
        transaction.on_commit(lambda: Entry.objects.create(text="after"))

    assert (run_job(django_bus, step), django_bus.attempts("job")) == (["first call", "before"], [1])
    (line,) = [each for each in caplog.records if each.name.startswith("holdfast") and each.levelno > 20]
    assert (line.levelname, line.exc_info[0]) == ("ERROR", ConnectionError)
    assert re.search("will not run again.*did not run: 1.*publish an event", line.getMessage())


def test_a_direct_call_of_a_handler_leaves_no_mark(django_bus):
    publish("payments", "delivered")
    django_bus.settle()
    book("called")
    assert (entries(), Inbox.objects.count()) == (["delivered", "called"], 1)


def test_the_inbox_prunes_old_marks_only(django_bus):
    for text in ("old", "young"):
        publish("payments", text)
    django_bus.settle()
    Inbox.objects.filter(off=0).update(at=0 if connection.vendor == "sqlite" else "2000-01-01Z")
    django_bus.advance(61)
    assert list(Inbox.objects.filter(part=0).values_list("off", flat=True)) == [1]


@with_and_without_commits
def test_a_plain_handler_keeps_its_writes_and_callbacks_when_it_fails(django_bus, mode):
    commit("notes", "fails")
    django_bus.settle()
    assert entries() == ["fails", "after the commit"]


def test_the_bus_neither_breaks_nor_commits_nor_closes_the_connection(django_bus):
    before = connection.connection
    with transaction.atomic():
        publish("notes", "bad SQL")
        publish("payments", "fine")
        django_bus.advance(61)
        assert entries() == ["fine"]
        transaction.set_rollback(True)
    assert (entries(), connection.connection) == ([], before)


def test_a_row_that_was_set_aside_can_be_sent_again(django_bus):
    publish("booked", "again")
    Outbox.objects.update(failed="refused")
    assert (resend("notes"), resend()) == (0, 1)
    django_bus.settle()
    assert values(django_bus, "booked") == ["again"]


def test_the_later_rows_of_a_key_wait_for_a_refused_row(django_bus):
    publish_many("booked", ["first", LARGE, "last", "other"], ["k", "k", "k", "other"])
    with pytest.raises(FailedPreconditionError, match="TooLarge"):
        django_bus.settle()
    assert sorted(values(django_bus, "booked")) == ["first", "other"]
    bus.change_topic("booked", max_record_bytes=2 << 20)
    resend()
    django_bus.settle()
    assert [text for text in values(django_bus, "booked") if text != "other"] == ["first", LARGE, "last"]


def test_tasks_go_through_the_outbox_and_wait_for_their_time(django_bus):
    with transaction.atomic():
        write.enqueue("rolled back")
        transaction.set_rollback(True)
    write.using(run_after=timezone.now() + timedelta(minutes=10)).enqueue("later")
    write.enqueue("now")
    assert Outbox.objects.count() == 2
    django_bus.advance(timedelta(minutes=8))
    assert (entries(), len(bus.delayed("tasks.default"))) == (["now"], 1)
    django_bus.advance(timedelta(minutes=4))
    assert entries() == ["now", "later"]


@pytest.mark.parametrize(
    ("options", "uses_outbox"),
    [({}, True), ({"address": "127.0.0.1:1"}, False), ({"client": {}}, False), ({"on_commit": False}, False)],
)
def test_only_a_backend_that_commits_with_the_project_uses_the_outbox(options, uses_outbox):
    assert Backend("other", {"OPTIONS": options}).uses_outbox == uses_outbox


@pytest.mark.django_db(transaction=True, databases=["default", "other"])
def test_a_task_waits_for_a_transaction_in_another_database():
    for rolls_back in (True, False):
        with transaction.atomic("other"):
            write.enqueue("task")
            assert not Outbox.objects.exists()
            transaction.set_rollback(rolls_back, "other")
    assert Outbox.objects.count() == 1


@pytest.mark.django_db(transaction=True, databases=["default", "other"])
@pytest.mark.parametrize(("outer", "inner"), [("other", "default"), ("default", "other")])
@pytest.mark.parametrize("rolls_back", ["default", "other", None])
def test_a_task_waits_for_the_transactions_of_both_databases(outer, inner, rolls_back):
    with transaction.atomic(outer), transaction.atomic(inner):
        write.enqueue("task")
        if rolls_back:
            transaction.set_rollback(True, rolls_back)
    assert Outbox.objects.count() == (rolls_back is None)


@pytest.mark.django_db(transaction=True, databases=["default", "other"])
def test_the_option_outbox_ties_a_task_to_the_transaction_of_the_outbox():
    with transaction.atomic("other"), transaction.atomic():
        Backend("default", {"OPTIONS": {"outbox": True}}).enqueue(write, ["task"], {})
        assert Outbox.objects.count() == 1


@pytest.mark.django_db(databases=["default", "other"])
def test_a_task_runs_inside_a_tests_transactions_in_both_databases(django_bus):
    write.enqueue("task")
    django_bus.settle()
    assert entries() == ["task"]


@pytest.mark.parametrize("fault", ["missing", "without keys"])
def test_a_task_waits_in_the_outbox_until_an_upgraded_worker_prepares_its_queue(db, settings, fault):
    with project_test_bus() as test:
        settings.TASKS = {"default": settings.TASKS["default"] | {"QUEUES": ["default", "later"]}}
        if fault == "without keys":
            bus.create_topic("tasks.later", idempotency_ttl_ms=0)
        write.using(queue_name="later").enqueue("waits")
        with pytest.raises(FailedPreconditionError, match=r"'tasks\.later'"):
            test.advance(120)
        assert Outbox.objects.get().failed is None
        test.include(task_handler(task_backends["default"], "later"))
        test.advance(31)
        assert entries() == ["waits"]


def test_a_worker_that_may_not_prepare_its_queue_names_the_command(django_bus):
    bus.change_topic("tasks.default", idempotency_ttl_ms=0)
    with (
        patch.object(type(bus), "change_topic", side_effect=PermissionDeniedError("needs manage")),
        pytest.raises(PermissionDeniedError, match=r"topic update tasks\.default --idempotency-ttl 1d"),
    ):
        task_handler(task_backends["default"], "default")


def test_a_test_may_enqueue_on_a_queue_that_no_setting_lists(db, settings):
    settings.TASKS = {"default": settings.TASKS["default"] | {"QUEUES": []}}
    with project_test_bus() as test:
        write.using(queue_name="any").enqueue("stored")
        test.settle()
        assert len(test.records("tasks.any")) == 1
        write.using(queue_name="last").enqueue("never relayed")


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("backend", "topic"), [("default", "tasks.default"), ("direct", "direct.default")])
def test_a_task_has_its_id_as_its_key(django_bus, backend, topic):
    task = write.using(backend=backend)
    now = task.enqueue("now")
    later = task.using(run_after=timezone.now() + timedelta(minutes=10)).enqueue("later")
    django_bus.settle()
    assert django_bus.records(topic)[0].key == now.id.encode()
    assert [(each.key, each.name) for each in bus.delayed(topic)] == [(later.id.encode(), later.id)]


@pytest.mark.parametrize("key", [b"chosen", None])
def test_a_postponed_task_keeps_a_chosen_key_and_otherwise_gets_its_id(django_bus, key):
    call = {"id": "7", "task": write.module_path, "args": [], "kwargs": {}}
    bus.publish("tasks.default", call | {"run_after": timezone.now() + timedelta(days=1)}, key)
    django_bus.settle()
    assert [(each.key, each.name) for each in bus.delayed("tasks.default")] == [(key or b"7", "7")]


@pytest.mark.django_db(transaction=True)
def test_a_refused_task_raises_its_error_after_the_other_tasks_are_stored(django_bus, caplog):
    task = write.using(backend="direct")
    with pytest.raises(RecordTooLargeError), transaction.atomic():  # noqa: PT012
        refused = task.enqueue(LARGE)
        task.enqueue("behind")
    assert f"({refused.id}) is not stored" in caplog.text
    task.enqueue("later")
    django_bus.settle()
    assert entries() == ["behind", "later"]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("backend", ["default", "direct"])
def test_only_the_brokers_judge_the_size_of_a_task(django_bus, backend):
    task = write.using(backend=backend)
    topic = task.get_backend().task_queues.topic("default")
    with transaction.atomic():
        task.enqueue(LARGE)
        bus.change_topic(topic, max_record_bytes=2 << 20)
    django_bus.settle()
    assert [len(text) for text in entries()] == [len(LARGE)]


def test_a_task_outside_the_outbox_runs_once_although_the_test_never_commits(
    django_bus, django_capture_on_commit_callbacks
):
    task = write.using(backend="direct")
    with transaction.atomic():
        task.enqueue("rolled back")
        transaction.set_rollback(True)
    with django_capture_on_commit_callbacks(execute=True):
        task.enqueue("captured")
    with transaction.atomic():
        task.enqueue("committed")
    django_bus.settle()
    django_bus.settle()
    assert entries() == ["captured", "committed"]


@pytest.mark.parametrize(
    ("topic", "value", "message"),
    [("boked", "text", "'boked'.*SETUP"), ("booked", LARGE, "'booked'.*TooLarge")],
    ids=["misspelt", "large"],
)
def test_an_event_that_cannot_be_published_fails_the_test(django_bus, topic, value, message):
    publish(topic, value)
    for run in (django_bus.settle, lambda: django_bus.advance(1)):
        with pytest.raises(FailedPreconditionError, match=message):
            run()
    Outbox.objects.all().delete()


def test_a_misspelt_topic_fails_a_test_that_does_not_settle(db):
    with pytest.raises(FailedPreconditionError, match="'boked'"), project_test_bus():
        publish("boked", "text")


def test_a_handler_of_a_topic_that_the_setup_lacks_gets_a_warning(db, settings, tmp_path, caplog):
    (tmp_path / "bus.toml").write_text(settings.HOLDFAST["SETUP"].read_text().replace("notes", "nots"))
    settings.HOLDFAST = {"SETUP": tmp_path / "bus.toml"}
    with project_test_bus() as test:
        test.settle()
        assert test.client.topic("notes").partitions == 3
    assert "note reads topic 'notes'" in caplog.text


def test_handlers_of_one_group_each_get_their_type_once(django_bus):
    for kind in ("opened", "closed"):
        publish("accounts", {"type": kind}, key="ada")
    django_bus.settle()
    bus.seek_group("account", None, "earliest")
    django_bus.advance(5)
    assert (django_bus.attempts("account"), entries()) == ([1] * 4, ["opened", "closed"])


class MixinTests(HoldfastMixin, TestCase):
    @classmethod
    def setUpTestData(cls):
        publish("payments", "prepared")

    def test_first(self):
        self.bus.settle()
        assert entries() == ["prepared"]

    test_second = test_first


class MixinLastTests(TestCase, HoldfastMixin):
    def test_the_order_of_the_bases_does_not_matter(self):
        publish("payments", "paid")
        self.bus.settle()
        assert entries() == ["paid"]


def test_the_migration_makes_the_tables_that_the_other_outboxes_make(db):
    call_command("makemigrations", "holdfast", check=True, dry_run=True)
    kinds = (SqliteOutbox, SqliteInbox) if connection.vendor == "sqlite" else (PostgresOutbox, PostgresInbox)
    kinds[0](table="plain_outbox").create(connection.connection)
    kinds[1]("group", table="plain_inbox").create(connection.connection)

    def shape(table):
        with connection.cursor() as cursor:
            columns = connection.introspection.get_table_description(cursor, table)
            key = connection.introspection.get_primary_key_columns(cursor, table)
        return key, [
            (each.name, str(each.type_code).lower(), each.null_ok and each.name != "id") for each in columns
        ]

    for name in ("outbox", "inbox"):
        assert shape(f"holdfast_{name}") == shape(f"plain_{name}")


@pytest.mark.parametrize("outbox", [PostgresOutbox, SqliteOutbox])
def test_the_other_outboxes_name_the_right_call(outbox):
    with pytest.raises(DatabaseError, match=r"use publish\(\) .* holdfast.integrations.django"):
        outbox().put(connection, "booked", "text")


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({"HOLDFAST": "localhost:7450"}, "must be a dict"),
        ({"HOLDFAST": None}, "must be a dict"),
        ({"HOLDFAST": {"address": ""}}, r"unknown keys \['address'\]"),
        ({"HOLDFAST": {"ADDRESS": "a b:x"}}, "ADDRESS.*not host:port"),
        ({"HOLDFAST": {"OPTIONS": {"tokn": ""}}}, "OPTIONS.*tokn"),
        ({"HOLDFAST": {"DATABASE": "main"}}, "'DATABASE'.*'main'"),
        ({"HOLDFAST": {"RELAY_DATABASE": "main"}}, "'RELAY_DATABASE'.*'main'"),
        ({"HOLDFAST": {"NOTIFY": "no"}}, "'NOTIFY'.*True or False"),
        ({"HOLDFAST": {"SETUP": "missing.toml"}}, "'SETUP'.*missing.toml"),
        ({"DATABASE_ROUTERS": [Mock(allow_migrate=lambda db, _, **__: db == "other")]}, "DATABASE_ROUTERS"),
    ],
)
def test_the_checks_name_a_wrong_setting(settings, changed, message):
    assert not checks.run_checks()
    for name, value in changed.items():
        setattr(settings, name, value)
    with patch.object(project, "project_client", project.project_client.__wrapped__):
        (error,) = checks.run_checks()
    assert re.search(message, error.msg)


def test_without_the_second_app_a_foreign_setting_stops_no_command(settings):
    settings.INSTALLED_APPS, settings.HOLDFAST = ["holdfast.integrations.django"], "our own"
    with (
        patch.object(task_backends, "all", list),  # Settings for development often use another backend.
        patch.object(project, "project_client", project.project_client.__wrapped__),
    ):
        assert [each.id for each in checks.run_checks()] == ["holdfast.W001"]
    settings.HOLDFAST = {}
    with pytest.raises(ImproperlyConfigured, match=r"add '.*tables' to INSTALLED_APPS"):
        publish("booked", "text")


def test_a_database_without_autocommit_is_refused():
    with patch.dict(connection.settings_dict, AUTOCOMMIT=False):
        assert "AUTOCOMMIT" in checks.run_checks()[-1].msg


def test_the_migration_skips_a_second_database_of_another_kind():
    """Oracle and MySQL cannot create the tables, and both lack partial indexes."""
    with patch.object(connection.features, "supports_partial_indexes", False):
        assert not [model for model in (Outbox, Inbox) if model._meta.can_migrate(connection)]


def test_an_unsupported_database_is_named(db):
    with patch.object(connection, "vendor", "mysql"):
        assert "need PostgreSQL or SQLite" in checks.run_checks()[-1].msg
        with pytest.raises(ImproperlyConfigured, match="need PostgreSQL or SQLite"):
            publish("booked", "text")


@with_and_without_commits
@pytest.mark.parametrize("trouble", ["raise", "nack", "park", "release", "hide an error"])
def test_a_batch_commits_as_a_whole_and_gets_only_new_records(django_bus, mode, trouble):
    batches.clear()
    bus.publish_many("lines", ["a", "reject", trouble, "b"])
    django_bus.advance(20)
    assert batches[0] == ["a", "reject", trouble, "b"]
    assert entries() == ["a in attempt 1", ANY, "b in attempt 1"]
    assert values(django_bus, "dead") == ["reject"]

    batches.clear()
    Inbox.objects.filter(consumer="sum", off__in=[0, 3]).delete()
    bus.seek_group("sum", to="earliest")
    django_bus.advance(20)
    assert batches == [["a", "reject", "b"], ["a"], ["b"]], "a rejected record has no mark"


def test_handlers_that_cannot_work_are_refused():
    async def handle(text: str): ...

    with pytest.raises(ImproperlyConfigured, match="without async"):
        subscriber("notes", group="other")(handle)
    with pytest.raises(ImproperlyConfigured, match="at_most_once"):
        subscriber("notes", group="other", once=True, semantics="at_most_once")(lambda record: None)


def test_the_worker_refuses_a_backend_with_another_client():
    with (
        patch.object(task_backends["default"], "has_own_client", True),
        pytest.raises(CommandError, match=r"from TASKS\['default'\] to HOLDFAST"),
    ):
        call_command("holdfast_worker")


def test_the_worker_names_a_forgotten_migration(db, capsys):
    MigrationRecorder(connection).record_unapplied("holdfast", "0001_initial")
    command = "holdfast.integrations.django.management.commands.holdfast_worker"
    with patch(f"{command}.run_worker", return_value=0), patch.object(connection, "close"):
        call_command("holdfast_worker")
    assert "manage.py migrate" in capsys.readouterr().out


def test_the_worker_takes_all_options_of_holdfast_run():
    parser = load_command_class("holdfast.integrations.django", "holdfast_worker").create_parser("", "")
    # The hidden options exist only to say that `run` does not take them.
    params = command_tree("run").commands["run"].params
    wanted = {name for each in params if not each.hidden for name in each.opts}
    assert {name for name in wanted if name.startswith("--")} <= parser._option_string_actions.keys()

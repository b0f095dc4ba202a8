"""Tests the transport against a real broker, with kombu's consumers in place of workers."""

import subprocess
import sys
import threading
import uuid
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

import pytest
from celery import Celery
from celery.signals import worker_init
from kombu import Connection, Exchange, Queue
from kombu.common import Broadcast
from kombu.exceptions import OperationalError

import holdfast
from holdfast.chaos.processes import LocalCluster
from holdfast.errors import ConfigurationError, NotDeliveredError, PermissionDeniedError, UnavailableError
from holdfast.integrations.celery import ignored_options, readers, transport
from holdfast.integrations.task_queues import QueueOptions, TaskQueues
from holdfast.text.task_calls import task_in
from tests.support.waiting import eventually_sync
from tests.tasks.e2e.celery_app import make_app
from tests.tasks.e2e.conftest import waiting


@pytest.fixture
def prefix():
    return f"{uuid.uuid4().hex[:8]}."


@pytest.fixture
def app(bus, endpoint, tmp_path, prefix):
    with make_app(endpoint, tmp_path, prefix=prefix) as made:
        yield made


@pytest.fixture
def queue(app):
    with app.connection() as connection:
        yield connection.SimpleQueue("celery")


@pytest.mark.quick
def test_countdowns_wait_in_the_brokers_until_they_are_revoked_or_purged(app, bus, prefix):
    revoked, kept = (app.send_task("total", countdown=3600) for _ in range(2))
    app.control.revoke([revoked.id, "unknown id"])
    assert [task.name for task in bus.delayed(f"{prefix}celery")] == [kept.id]
    app.send_task("total")
    assert app.control.purge() == 2
    assert (bus.delayed(f"{prefix}celery"), waiting(bus, f"{prefix}celery")) == ([], 0)


def test_an_id_is_the_key_of_a_task_and_of_its_retries(app, bus, prefix):
    topic = f"{prefix}celery"
    for retries, countdown in enumerate((None, None, 3600)):
        app.send_task("total", task_id="a/b", retries=retries, countdown=countdown)
    for _ in range(2):
        app.send_task("total", task_id="in a chord", countdown=7200, group_id="chord")
    assert [found.offset for found in bus.find_records(topic, key="a/b")] == [0, 1]
    assert [task.key for task in bus.delayed(topic)] == [b"a/b", b"in a chord", b"in a chord"]
    app.control.revoke(["a/b", "in a chord"])
    assert [task.key for task in bus.delayed(topic)] == [b"in a chord"] * 2
    assert (bus.erase(topic, "a/b").records, bus.erase(topic, "in a chord").delayed) == (2, 2)


@pytest.mark.parametrize(
    ("options", "shown"),
    [
        ({}, "(***) {***}"),
        ({"argsrepr": "(again)"}, "(again) {***}"),
        ({"kwargs": {"more": 2}}, "(***) {'more': 2}"),
        ({"task_id": "another"}, "(['secret'],) {'more': 'secret'}"),
    ],
)
def test_a_retry_hides_the_arguments_that_its_task_hid(app, bus, prefix, options, shown):
    @app.task(name="again", shared=False, bind=True)
    def again(self, numbers, more=0):
        self.request.update(is_eager=False, argsrepr="(***)", kwargsrepr="{***}")
        self.retry(countdown=900, throw=False, **options)

    again.apply([["secret"]], {"more": "secret"}, throw=True)
    assert [task_in(task.value).arguments for task in bus.delayed(f"{prefix}celery")] == [shown]


def test_an_id_of_any_length_and_one_of_the_first_protocol_become_keys(app, bus, prefix):
    app.conf.task_protocol = 1
    for task_id in ("old", "x" * 5_000):
        app.send_task("total", task_id=task_id)
    assert [record.key for record in bus.replay(f"{prefix}celery")] == [b"old", b"x" * 4_096]


@pytest.mark.parametrize(
    ("options", "warning"),
    [
        ({"queue_order_strategy": "priority"}, "take turns"),
        ({"priority_steps": [0, 5]}, "take turns"),
        ({"deadletter_queue": "lost"}, "matches no queue"),
        ({"retension": "1d"}, "did you mean 'retention'?"),
        ({"global_keyprefix": "staging", "prefix": "celery."}, ""),
        ({"global_keyprefix": "", "visibility_timeout": 9, "queue_order_strategy": "round_robin"}, ""),
    ],
)
def test_an_ignored_option_that_matters_is_logged_once_and_changes_nothing(
    bus, endpoint, caplog, options, warning
):
    ignored_options._warn.cache_clear()
    for _ in range(2):
        with Connection(f"holdfast://{endpoint}", transport_options=options) as connection:
            connection.connect()
            assert connection.transport.queues.topic("mail") == "celery.mail"
    logged = [each for each in caplog.messages if "ignores" in each]
    assert [repr(next(iter(options))) in each and warning in each for each in logged] == [True] * bool(
        warning
    )


@pytest.mark.parametrize("option", ["global_keyprefix", "queue_name_prefix"])
def test_the_prefix_of_another_broker_is_refused_for_publishers_and_readers(endpoint, option):
    url, options = f"holdfast://{endpoint}", {option: "staging"}
    refusal = f"{option}.*its own option 'prefix'"
    with (
        Celery(broker=url, broker_transport_options=options, set_as_current=False) as staging,
        pytest.raises(ConfigurationError, match=refusal),
    ):
        staging.send_task("total")
    with (
        Connection(url, transport_options=options) as reader,
        pytest.raises(ConfigurationError, match=refusal),
    ):
        reader.connect()


def test_a_revoked_task_of_a_chord_still_reaches_a_worker(app, bus, prefix):
    app.send_task("total", countdown=3600, group_id="chord").revoke()
    assert len(bus.delayed(f"{prefix}celery")) == 1


def test_a_requeued_task_is_marked_and_becomes_a_dead_letter_that_can_be_redriven(app, queue, bus, prefix):
    sent = app.send_task("total")
    for redelivered in (False, True, True):
        message = queue.get(timeout=30)
        assert message.delivery_info["redelivered"] is redelivered
        message.requeue()
    eventually_sync(lambda: list(bus.dead_letters(f"{prefix}dead")))
    bus.redrive_dead_letters(f"{prefix}dead")
    assert queue.get(timeout=30).headers["id"] == sent.id


@pytest.mark.parametrize("block", [True, False])
def test_other_records_become_dead_letters(app, queue, bus, prefix, block):
    values = [b"", b"\xff", b"[]", b'{"properties": {}}']
    bus.publish_many(f"{prefix}celery", values)
    sent = app.send_task("total")
    assert queue.get(block, timeout=30).headers["id"] == sent.id
    eventually_sync(lambda: {dead.value for dead in bus.dead_letters(f"{prefix}dead")} == set(values))


def test_prefetch_can_grow_and_a_cancelled_consumer_keeps_only_what_it_took(app, queue):
    ids = [app.send_task("total").id for _ in range(4)]
    queue.consumer.qos(prefetch_count=1)
    assert queue.get(timeout=30).headers["id"] == ids[0]
    with app.connection() as connection:
        other = connection.SimpleQueue("celery")
        assert other.get_nowait().headers["id"] == ids[1]
        queue.consumer.qos(prefetch_count=3)
        assert queue.get(timeout=30).headers["id"] == ids[2]
        queue.consumer.cancel()
        assert other.get(timeout=30).headers["id"] == ids[3]
    queue.consumer.consume()
    returned = [queue.get(timeout=30)]
    returned[0].ack()
    returned.append(queue.get(timeout=30))
    assert {message.headers["id"] for message in returned} == {ids[1], ids[3]}
    assert not any(message.delivery_info["redelivered"] for message in returned)


@pytest.mark.parametrize("block", [True, False])
def test_a_requeued_task_waits_for_the_delay_of_its_group(app, queue, bus, prefix, block):
    name = f"{prefix}celery"
    bus.put_group(name, replace(bus.group(name).definition, retry=holdfast.Retry(initial=3600, maximum=3600)))
    for _ in range(4):
        sent = app.send_task("total")
        message = queue.get(block, timeout=30)
        assert message.headers["id"] == sent.id
        message.requeue()


def test_one_prefetch_limit_covers_all_queues_and_the_surplus_goes_back(app):
    for name in "abc":
        app.send_task("total", queue=name)
    held = []
    with app.connection() as connection, app.connection() as other:
        connection.Consumer([Queue(it) for it in "abc"], on_message=held.append, prefetch_count=1).consume()
        connection.drain_events(timeout=30)
        with pytest.raises(TimeoutError):
            connection.drain_events(timeout=0.1)
        for name in set("abc") - {held[0].delivery_info["routing_key"]}:
            assert not other.SimpleQueue(name).get(timeout=30).delivery_info["redelivered"]
        other.close()
        for _ in range(2):
            held[-1].ack()
            connection.drain_events(timeout=30)
    assert {message.delivery_info["routing_key"] for message in held} == set("abc")


def test_a_task_reaches_exchanges_that_its_publisher_has_not_declared(app):
    with app.connection() as connection:
        for entity in (Broadcast("all"), Queue("videos", Exchange("media", "topic"), "video.*")):
            queue = connection.SimpleQueue(entity)
            queue.consumer.consume()
            sent = app.send_task("total", exchange=entity.exchange.name, routing_key="video.cut", declare=[])
            assert queue.get(timeout=30).headers["id"] == sent.id


def test_a_broadcast_may_be_larger_than_a_record(app):
    with app.connection() as connection:
        queue = connection.SimpleQueue(Broadcast("all"))
        queue.put(text := "é-" * 400_000)
        assert queue.get(timeout=30).payload == text


def test_a_publish_waits_for_one_deadline_and_a_new_connection_asks_the_brokers(app, queue, monkeypatch):
    def publish(*_, timeout):
        waits.append(timeout)
        raise NotDeliveredError("away")

    def status():
        waits.append("status")
        raise UnavailableError("away")

    waits, client = [], queue.channel.connection.queues.bus
    app.send_task("total")
    monkeypatch.setattr(transport, "time", SimpleNamespace(monotonic=lambda: 0))
    with monkeypatch.context() as outage:
        outage.setattr(client, "publish", publish)
        outage.setattr(client, "status", status)
        with pytest.raises(OperationalError):
            app.send_task("total", timeout=3)
        assert waits == [3]
        with pytest.raises(OperationalError):
            app.connection().ensure_connection(max_retries=0)
    transport.time.monotonic = lambda: 2
    app.send_task("total")


def test_an_outage_is_logged_once_and_an_election_is_not(monkeypatch, caplog):
    def join(*_, on_event, **__):
        for now, event in [(1, away), (2, away), (3, back), (20, away), (30, away), (40, away), (41, back)]:
            monkeypatch.setattr(readers, "time", SimpleNamespace(monotonic=lambda now=now: now))
            on_event(event)
        return []

    away, back = holdfast.Disconnected(UnavailableError("away")), holdfast.Assigned(1, {})
    readers.QueueReader(SimpleNamespace(join=join), "q", 1, lambda: None)
    assert caplog.messages == ["cannot read queue q, and trying again: away", "reading queue q again"]


def test_a_workers_events_do_not_wait_for_the_brokers(app, monkeypatch):
    with app.connection() as monitor, app.connection() as connection:
        queue = monitor.SimpleQueue(app.events.Receiver(monitor).queue)
        client, back = monitor.transport.queues.bus, threading.Event()
        topic = client.topic
        monkeypatch.setattr(client, "topic", lambda name, **_: back.wait() and topic(name))
        connection.transport.carries_events = True
        kinds = ["worker-online", "worker-heartbeat", "worker-offline"]
        for kind in kinds:
            app.events.Dispatcher(connection).send(kind)
        back.set()
        assert [queue.get(timeout=30).payload["type"] for _ in kinds] == kinds


def test_a_publisher_routes_by_the_bindings_of_workers(app):
    exchange = Exchange("media", "topic")
    route = {"exchange": exchange, "routing_key": "video.cut", "declare": [exchange]}
    with app.connection() as connection:
        queue = connection.SimpleQueue(Queue("videos", exchange, "video.*"))
        with pytest.raises(ConfigurationError, match="no queue is bound"):
            app.send_task("total", **route)
        queue.consumer.consume()
        sent = app.send_task("total", **route)
        assert queue.get(timeout=30).headers["id"] == sent.id


def test_monitors_get_their_events_without_a_topic_of_their_own(app, bus, prefix):
    with app.connection() as connection, app.events.default_dispatcher() as dispatcher:
        dispatcher.send("worker-earlier")
        receivers = [app.events.Receiver(connection, routing_key=key) for key in ("#", "task.#")]
        queues = [connection.SimpleQueue(receiver.queue) for receiver in receivers]
        dispatcher.send("worker-online")
        dispatcher.send("task-started")
        assert [it.get(timeout=30).payload["type"] for it in queues] == ["worker-online", "task-started"]
    assert [it.name for it in bus.topics() if it.name.startswith(prefix)] == [f"{prefix}exchange.celeryev"]


def test_an_error_of_a_reading_thread_is_raised_in_the_consumer(app, bus, prefix):
    with app.connection() as connection:
        queue = connection.SimpleQueue(app.events.Receiver(connection).queue)
        bus.delete_topic(f"{prefix}exchange.celeryev")
        with pytest.raises(connection.connection_errors):
            queue.get(timeout=30)


def test_queues_with_any_name_stay_apart(app):
    names = ["dead", "bindings", "a@b", "a:b", "a_b", "ü" * 300]
    with app.connection() as connection:
        for name in names:
            connection.SimpleQueue(name).put(name)
        assert [connection.SimpleQueue(name).get_nowait().payload for name in names[::-1]] == names[::-1]
        assert len(connection.transport.queues.topics()) == len(names)


def test_workers_apply_a_retention_and_publishers_warn_before_it_ends(
    bus, endpoint, prefix, caplog, monkeypatch
):
    options = QueueOptions(address=endpoint, prefix=prefix)
    name = TaskQueues(options).prepare_worker("q")
    queues = TaskQueues(replace(options, retention=timedelta(hours=1), attempts=2))
    queues.prepare_worker("q")
    assert (bus.topic(name).retention_ms, bus.group(name).definition.retry.attempts) == (3_600_000, 2)
    assert not caplog.text
    monkeypatch.setattr(queues.bus, "lag", lambda *_, **__: [SimpleNamespace(seconds=1860)])
    TaskQueues(options).put("q", "task")
    assert "has waited 0:31:00 and is lost after 1:00:00" in caplog.text


def test_a_worker_starts_although_its_protected_queue_keeps_a_longer_retention(bus, endpoint, prefix, caplog):
    options = QueueOptions(address=endpoint, prefix=prefix)
    bus.change_topic(TaskQueues(options).prepare_worker("q"), protected=True)
    TaskQueues(replace(options, retention=timedelta(hours=1))).prepare_worker("q")
    assert "is protected" in caplog.text


def test_a_worker_sets_its_attempts_without_undoing_another_change(bus, endpoint, prefix, monkeypatch):
    options = QueueOptions(address=endpoint, prefix=prefix)
    name = TaskQueues(options).prepare_worker("q")
    queues = TaskQueues(replace(options, attempts=2))

    def put_after_an_operator(*given, **named):
        monkeypatch.undo()
        bus.put_group(name, replace(bus.group(name).definition, ack_timeout=77))
        return queues.bus.put_group(*given, **named)

    monkeypatch.setattr(queues.bus, "put_group", put_after_an_operator)
    queues.prepare_worker("q")
    definition = bus.group(name).definition
    assert (definition.ack_timeout, definition.retry.attempts) == (77, 2)


def test_priorities_get_a_warning(app):
    with pytest.warns(UserWarning, match="ignores priorities"):
        app.send_task("total", priority=3)


@pytest.mark.parametrize(
    ("url", "is_ours"),
    [
        (["holdfast://127.0.0.1:1", "holdfast://127.0.0.1:2"], True),
        (("memory://", "holdfast://127.0.0.1:1"), True),
        ("holdfast://127.0.0.1:1;holdfast://127.0.0.1:2", True),
        (["memory://"], False),
    ],
)
def test_a_worker_with_several_urls_gets_the_step_that_fails_dead_tasks(url, is_ours):
    with Celery(broker=url, set_as_current=False) as app:
        worker_init.send(type("Worker", (), {"app": app, "pool_cls": "prefork"}))
        assert [step.__name__ for step in app.steps["consumer"]] == ["WorkerStep"] * is_ours


def test_a_worker_that_only_fails_over_to_holdfast_starts_with_rpc_results(caplog):
    with Celery(
        broker=["memory://", "holdfast://127.0.0.1:1"], backend="rpc://", set_as_current=False
    ) as app:
        worker_init.send(type("Worker", (), {"app": app, "pool_cls": "prefork"}))
    assert "cannot fail over to Holdfast" in caplog.text


def test_rpc_results_and_eventlet_are_refused(app):
    with pytest.raises(SystemExit, match="eventlet"):
        worker_init.send(type("Worker", (), {"app": app, "pool_cls": "eventlet"}))
    app.conf.result_backend = app.backend_cls = "rpc://"
    with pytest.raises(SystemExit, match="rpc://"):
        worker_init.send(type("Worker", (), {"app": app, "pool_cls": "prefork"}))
    with pytest.raises(ConfigurationError, match="rpc://"):
        app.send_task("total")


@pytest.mark.parametrize(
    ("url", "options", "problem"),
    [
        ("ada:secret@{}", {}, "only addresses"),
        ("{}?token=secret", {}, "only addresses"),
        ("{}/1", {}, "only addresses"),
        ("{}", {"client": {"token": "secret"}}, "token_file"),
        ("{}", {"attempts": "5"}, "attempts is '5'"),
        ("{}", {"retention": "long"}, "retention is 'long'"),
        ("{}", {"prefix": ""}, "prefix is ''"),
    ],
)
def test_a_wrong_setting_is_named_without_its_secret(endpoint, url, options, problem):
    connection = Connection(f"holdfast://{url.format(endpoint)}", transport_options=options)
    with pytest.raises(ConfigurationError, match=problem) as raised:
        connection.connect()
    assert "secret" not in f"{raised.value} {connection.as_uri()}"


@pytest.mark.parametrize("name", ["celery", "django"])
def test_a_missing_extra_is_named(name):
    code = f"import sys; sys.modules['{name}'] = None; import holdfast.integrations.{name}"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert f'extra `{name}`, or run: pip install "{name}' in done.stderr


@pytest.mark.usefixtures("bus")
def test_existing_queues_of_a_secure_cluster_need_no_manage(tmp_path):
    with LocalCluster(tmp_path / "broker", size=1, secure=True) as cluster:
        (address,), files = cluster.endpoints, cluster.security.client_files
        with holdfast.connect_sync(address, **files()) as admin:
            admin.allow("web", "publish", "celery.*")
            admin.allow("worker", "publish", "celery.*")
            admin.allow("worker", "consume", "celery.*")
        web = make_app(address, tmp_path, client=files("web"))
        with pytest.raises(PermissionDeniedError, match="manage"):
            web.send_task("total")
        for client in (files(), files("worker")):
            with make_app(address, tmp_path, client=client).connection() as connection:
                queue = connection.SimpleQueue("celery")
                sent = web.send_task("total", countdown=0.1)
                message = queue.get(timeout=30)
                message.ack()
                assert message.headers["id"] == sent.id

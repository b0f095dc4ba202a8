"""Runs the tasks of the Django project in ``shop/`` with a real worker."""

import json

import pytest

from tests.support.waiting import eventually_sync
from tests.tasks.e2e.conftest import running, waiting


def test_a_worker_runs_committed_tasks_and_nothing_else(bus, endpoint, tmp_path, capfd):
    def manage(*arguments):
        variables = {"DJANGO_SETTINGS_MODULE": "shop.settings", "PYTHONUNBUFFERED": ""}
        return running(endpoint, "django", *arguments, **variables)

    bus.create_topic("finished")
    with manage("shell", "-c", "import shop.enqueue") as process:
        assert process.wait(60) == 0
    bus.publish("tasks.default", "no JSON", key="text")
    for name in ("os.mkdir", "this.s", "library.lazy", "shop.tasks.no_task", "shop.tasks.not_deployed"):
        call = {"id": "1", "task": name, "args": [str(tmp_path / "made")], "kwargs": {}}
        bus.publish("tasks.default", call, key=name)

    with manage("holdfast_worker", "--concurrency", "2") as process:
        eventually_sync(lambda: len(bus.delayed("tasks.default")) == 1)
        eventually_sync(
            lambda: process.poll() or waiting(bus, "tasks.default") + waiting(bus, "tasks.mail") == 0
        )
        printed = capfd.readouterr().out
        assert "adding" in printed, "a task's output must not wait in a buffer until the worker ends"
        process.terminate()
        assert process.wait(60) == 0

    assert sorted(record.value.decode() for record in bus.replay("finished")) == [
        "add: 3",
        "add: soon",
        "flaky: 1.0",
        "flaky: ZeroDivisionError",
        "greet: hello Zoë",
        "index: indexed",
        "leave: SystemExit",
        "leave: SystemExit",
    ]
    letters = {dead.key: dead for dead in bus.dead_letters("tasks.dead")}
    (left,) = (json.loads(dead.value)["id"] for dead in letters.values() if b"tasks.leave" in dead.value)
    assert {key: dead.attempts for key, dead in letters.items()} == {
        left.encode(): 2,
        b"text": 1,
        b"os.mkdir": 2,
        b"this.s": 2,
        b"library.lazy": 2,
        b"shop.tasks.no_task": 1,
        b"shop.tasks.not_deployed": 2,
    }
    assert not (tmp_path / "made").exists()
    assert "Zen of Python" not in printed + capfd.readouterr().out


@pytest.mark.release
def test_a_paused_queue_waits_while_its_worker_serves_another(bus, endpoint):
    def enqueue(queue, task, *arguments):
        bus.publish(queue, {"id": "1", "task": f"shop.tasks.{task}", "args": arguments, "kwargs": {}})

    def finished():
        return [record.value for record in bus.replay("finished", start=start)]

    bus.create_topic("finished", if_not_exists=True)
    start = bus.cut()
    with running(endpoint, "django", "holdfast_worker", DJANGO_SETTINGS_MODULE="shop.settings"):
        eventually_sync(lambda: sum(bool(it.members) for it in bus.summary("tasks.").groups) == 2)
        bus.pause_group("tasks.mail", wait=True)
        enqueue("tasks.mail", "greet", "Ada")
        enqueue("tasks.default", "add", 1, 2)
        eventually_sync(lambda: not waiting(bus, "tasks.default"))
        assert (finished(), bus.records_in_flight("tasks.mail")) == ([b"add: 3"], 0)
        bus.resume_group("tasks.mail")
        eventually_sync(lambda: finished() == [b"add: 3", b"greet: hello Ada"])

"""A Django project with only events needs no task framework, and the task backend names the one it needs."""

import os
import subprocess
import sys

import pytest

PROJECT = """
import sys

import django
from django.conf import settings
from django.core.management import call_command

def start(*apps, **more):
    settings.configure(
        INSTALLED_APPS=["holdfast.integrations.django", "holdfast.integrations.django.tables", *apps],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        HOLDFAST={},
        **more,
    )
    django.setup()
"""
ONLY_EVENTS = """
class Other:
    pass

start(TASKS={"default": {"BACKEND": "__main__.Other"}})
call_command("migrate", verbosity=0, skip_checks=False)

from holdfast.integrations.django import publish, subscriber
from holdfast.integrations.django.management.commands import holdfast, holdfast_worker
from holdfast.testing.django import project_test_bus

@subscriber("orders", group="billing", once=True)
def bill(order: str):
    print(order)

with project_test_bus() as test:
    test.create_topic("orders", 1, idempotency_ttl_ms=60_000)
    publish("orders", "handled")
    test.settle()
holdfast_worker.run_worker = lambda load, *_, **__: print(len(load().handlers), "handler")
call_command("holdfast_worker")
assert "django_tasks" not in sys.modules
"""
WITH_TASKS = """
start("django_tasks", TASKS={"default": {"BACKEND": "holdfast.integrations.django.Backend"}})
call_command("check")
"""


@pytest.fixture
def run_beside_old_tasks(tmp_path):
    """Run a project beside a django-tasks 0.7 that has none of the names of 0.12."""
    (tmp_path / "django_tasks.py").touch()
    (info := tmp_path / "django_tasks-0.7.0.dist-info").mkdir()
    (info / "METADATA").write_text("Name: django-tasks\nVersion: 0.7.0\n")
    variables = os.environ | {"PYTHONPATH": str(tmp_path)}
    return lambda code: subprocess.run(
        [sys.executable, "-c", PROJECT + code], env=variables, capture_output=True, text=True, check=False
    )


def test_events_the_worker_and_the_test_bus_import_no_task_framework(run_beside_old_tasks):
    done = run_beside_old_tasks(ONLY_EVENTS)
    assert (done.returncode, done.stdout) == (0, "handled\n1 handler\n"), done.stderr


def test_the_backend_names_the_version_that_it_needs(run_beside_old_tasks):
    assert (
        "needs django-tasks 0.12 or later, but 0.7.0 is installed" in run_beside_old_tasks(WITH_TASKS).stderr
    )

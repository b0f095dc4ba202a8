"""Workers of the last release run the tasks of this checkout, whose records have keys."""

import subprocess
import sys

import pytest

from holdfast.chaos import released
from tests.support.shell import environment
from tests.support.waiting import eventually_sync
from tests.tasks.e2e.celery_app import make_app
from tests.tasks.e2e.conftest import HERE, running

pytestmark = [pytest.mark.release, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def in_release(endpoint):
    """Return the variables with which Python imports the release."""
    try:
        variables = {"PYTHONPATH": str(released.source(released.LAST_RELEASE))}
    except released.MissingReleaseError as error:
        pytest.skip(str(error))
    locate = [sys.executable, "-c", "import holdfast; print(holdfast.__file__)"]
    found = subprocess.check_output(locate, cwd=HERE, env=environment(endpoint) | variables, text=True)
    assert found.startswith(variables["PYTHONPATH"])
    return variables


def test_a_released_celery_worker_runs_queued_and_delayed_tasks(bus, endpoint, tmp_path, in_release):
    worker = ("celery", "-A", "celery_app", "worker", "--pool=solo", "--without-mingle")
    with (
        make_app(endpoint, tmp_path) as app,
        running(endpoint, *worker, TASK_FOLDER=str(tmp_path), **in_release),
    ):
        sent = [app.send_task("total", [[1, 2]], countdown=countdown) for countdown in (None, 1)]
        assert [each.get(timeout=300, interval=0.1) for each in sent] == [3, 3]
    assert [record.key.decode() for record in bus.replay("celery.celery")] == [each.id for each in sent]


def test_a_released_django_worker_runs_a_task(bus, endpoint, in_release):
    settings = {"DJANGO_SETTINGS_MODULE": "shop.settings"}
    bus.create_topic("finished")
    enqueue = "from shop.tasks import add; add.enqueue(1, 2)"
    with running(endpoint, "django", "shell", "-c", enqueue, **settings) as process:
        assert process.wait() == 0
    assert [bool(record.key) for record in bus.replay("tasks.default")] == [True]
    with running(endpoint, "django", "holdfast_worker", **settings, **in_release):
        eventually_sync(lambda: [record.value for record in bus.replay("finished")] == [b"add: 3"])

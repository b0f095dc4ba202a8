"""Runs the Django project in ``ledger/``: its own tests without a broker, and its worker with one."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import httpx
import psycopg
import pytest

from holdfast.chaos.ports import free_ports
from holdfast.chaos.postgres import MISSING, Postgres, find
from tests.support.shell import environment
from tests.support.waiting import eventually_sync
from tests.tasks.e2e.conftest import running, waiting

HERE = Path(__file__).parent
PYTEST = (
    *("-m", "pytest", "-q", "-c", "/dev/null", "--rootdir", ".", "--noconftest"),
    *("--disable-plugin-autoload", "-p", "django", "-p", "holdfast.testing.fixtures"),
    *("-p", "no:cacheprovider", "-W", "error"),
)
CASES = (
    *(*PYTEST, "--ds", "ledger.settings"),
    *("ledger/cases.py", "ledger/habit_cases.py", "ledger/question_cases.py"),
)


@pytest.fixture(scope="module")
def postgres():
    if find() is None:
        pytest.skip(MISSING)
    with Postgres() as server:
        yield server


@pytest.fixture
def database(request, monkeypatch, tmp_path):
    """Point the project to PostgreSQL, or to a file of SQLite."""
    monkeypatch.delenv("PGHOST", raising=False)
    monkeypatch.setenv("SQLITE_FILE", str(tmp_path / "db"))
    if request.param == "postgresql":
        for name, value in re.findall(r"(\w+)=(\S+)", request.getfixturevalue("postgres").dsn):
            monkeypatch.setenv(f"PG{name.upper()}", value)


def run(*command, cwd=HERE):
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.release(but=["postgresql"])
@pytest.mark.timeout(900)
@pytest.mark.parametrize("database", ["postgresql", "sqlite"], indirect=True)
def test_the_project_passes_its_own_tests(database):
    run(sys.executable, *CASES)


@pytest.fixture(scope="module")
def python_with_django_5(tmp_path_factory):
    folder = tmp_path_factory.mktemp("django5")
    run(sys.executable, "-m", "venv", folder / "venv")
    python, root = folder / "venv/bin/python", HERE.parents[2]
    # A build leaves files beside its sources, so it gets a copy.
    shutil.copytree(root, folder / "source", symlinks=True, ignore=shutil.ignore_patterns(".*", "tests"))
    packages = (f"{folder}/source[django,postgres]", "django<6", "pytest-django", "django-tenants")
    run(python, "-m", "pip", "install", *packages)
    return python


@pytest.mark.release
@pytest.mark.timeout(900)
@pytest.mark.parametrize("database", ["postgresql", "sqlite"], indirect=True)
def test_the_project_passes_its_own_tests_with_django_5(python_with_django_5, database):
    run(python_with_django_5, *CASES)


@pytest.mark.release
@pytest.mark.timeout(900)
@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
def test_the_recipe_for_django_tenants_works(python_with_django_5, database):
    run(python_with_django_5, *PYTEST, "--ds", "tenants.settings", "tenants/cases.py")


@pytest.mark.release
def test_a_command_can_import_models_only_through_manage_py(bus, endpoint):
    def check(*command):
        arguments = [sys.executable, "-m", *command, "schema", "check", "checked", "ledger.handlers:Opened"]
        variables = environment(endpoint)
        return subprocess.run(arguments, cwd=HERE, env=variables, capture_output=True, text=True, check=False)

    bus.create_topic("checked")
    bus.publish_many("checked", [{"type": "opened"}, {"type": "lost"}])
    assert "`manage.py holdfast`" in " ".join(check("holdfast.cli").stderr.split())
    done = check("django", "holdfast", "--settings", "ledger.settings")
    assert (done.returncode, done.stdout.splitlines()[:1]) == (1, ["records of checked: 2 checked, 1 failed"])


@pytest.fixture
def manage(endpoint, database, holdfast):
    holdfast("apply", str(HERE / "ledger/bus.toml"), "--yes")

    def start(*arguments, settings="ledger.settings"):
        return running(endpoint, "django", *arguments, DJANGO_SETTINGS_MODULE=settings)

    return start


def shell(manage, code):
    """Create the missing tables, and run code with the names of the project's handlers."""
    imports = "from ledger.handlers import *; from django.core.management import call_command"
    migrate = "call_command('migrate', run_syncdb=True, verbosity=0)"
    with manage("shell", "-v0", "-c", f"{imports}; {migrate}; {code}") as process:
        assert process.wait(60) == 0


def wait_until_booked(bus, value):
    eventually_sync(lambda: [each.value.decode() for each in bus.replay("booked")], lambda all: value in all)


@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
def test_the_worker_runs_relay_handlers_and_tasks_and_survives_a_restart_of_the_database(
    bus, manage, postgres
):
    shell(manage, "publish('payments', 'before'); write.enqueue('task')")
    with manage("holdfast_worker", "--grace", "5s") as worker:
        wait_until_booked(bus, "before in attempt 1")
        postgres.kill()
        postgres.start()
        bus.publish("payments", "after")
        wait_until_booked(bus, "after in attempt 1")
        with psycopg.connect(postgres.dsn, autocommit=True) as db:
            eventually_sync(lambda: db.execute("SELECT 1 FROM ledger_entry WHERE text = 'task'").fetchall())
        worker.terminate()
        assert worker.wait(60) == 0


@pytest.mark.release
@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
def test_a_forked_child_neither_uses_nor_keeps_the_connections_of_its_worker(bus, manage, postgres):
    bus.create_topic("forks", idempotency_ttl_ms=60_000)
    shell(manage, "publish('forks', 'once')")  # The relay thus has its lock before the handler forks.
    entries = "SELECT text FROM ledger_entry WHERE text LIKE 'the child%'"
    locks = "SELECT 1 FROM pg_locks WHERE locktype IN ('advisory', 'transactionid')"
    with (
        manage("holdfast_worker", settings="ledger.fork_settings") as worker,
        psycopg.connect(postgres.dsn, autocommit=True) as db,
    ):
        eventually_sync(lambda: db.execute(entries).fetchall())
        assert db.execute(entries).fetchall() == [("the child shares its session: False",)]
        assert len(db.execute(locks).fetchall()) >= 2
        worker.kill()
        eventually_sync(lambda: not db.execute(locks).fetchall(), timeout=20)


@pytest.mark.release
@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
@pytest.mark.parametrize(
    ("settings", "options"),
    [
        ("settings", "--workers=2"),
        ("relay_settings", "--json"),
        ("relay_settings", "--workers=2"),
        ("settings", "--reload"),
    ],
)
def test_the_worker_relays_with_the_options_of_holdfast_run(bus, manage, settings, options):
    (port,) = free_ports(1)
    shell(manage, f"publish('booked', '{settings} {options}')")
    arguments = ("holdfast_worker", options, f"--health=127.0.0.1:{port}")
    with manage(*arguments, settings=f"ledger.{settings}") as worker:
        wait_until_booked(bus, f"{settings} {options}")
        eventually_sync(lambda: httpx.get(f"http://127.0.0.1:{port}/readyz").status_code == 200)
        worker.terminate()
        assert worker.wait(60) == 0


@pytest.mark.release
@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
def test_the_command_run_loads_django_in_each_reloaded_process(bus, manage, tmp_path):
    (tmp_path / "reloaded.py").write_text("""
import holdfast, ledger.models
bus = holdfast.connect_sync(lazy=True)

@bus.subscriber("booked", group="reloaded")
def handle(record: holdfast.Record): ...
""")
    with manage("holdfast", f"--pythonpath={tmp_path}", "run", "reloaded:bus", "--reload") as worker:
        eventually_sync(lambda: "reloaded" in [each.name for each in bus.groups()])
        worker.terminate()
        assert worker.wait(60) == 0


@pytest.mark.release
@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
def test_a_worker_of_one_queue_relays_its_tasks(bus, manage):
    shell(manage, "write.enqueue('through the outbox')")
    with manage("holdfast_worker", "--queue", "default"):
        eventually_sync(lambda: "tasks.default" in [each.name for each in bus.topics()])
        eventually_sync(lambda: any(b"the outbox" in each.value for each in bus.replay("tasks.default")))


@pytest.mark.release
@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
def test_a_worker_of_one_queue_without_the_outbox_runs_no_relay(bus, manage):
    shell(manage, "publish('booked', 'unsent')")
    with manage("holdfast_worker", "--backend", "direct", "--queue", "default"):
        shell(manage, "write.using(backend='direct').enqueue('task')")
        eventually_sync(lambda: waiting(bus, "direct.default") == 0)
    assert b"unsent" not in [each.value for each in bus.replay("booked")]

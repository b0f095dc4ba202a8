"""The example `uploads` is the code of its tutorial, and survives the death of each of its processes."""

import os
import re
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import psycopg
import pytest

import holdfast
from holdfast.chaos import postgres
from holdfast.chaos.processes import LocalCluster
from tests.support.shell import environment
from tests.support.waiting import eventually_sync

ROOT = Path(__file__).resolve().parents[2]
PROJECT = ROOT / "examples/uploads"
TUTORIAL = ROOT / "docs/start/django.md"
CSRF = "x" * 32
WAITING = "FROM pg_stat_activity WHERE wait_event_type = 'Lock'"


def test_the_tutorial_shows_the_files_of_the_example():
    files = dict(re.findall(r"(?s)<!-- save: (\S+) -->\n```\w+\n(.*?)```", TUTORIAL.read_text()))
    assert files.pop("uploads/handlers.py") == (PROJECT / "uploads/handlers.py").read_text()
    assert files == {name: (PROJECT / name).read_text() for name in files}


class Site:
    """Runs the example's processes, each in a process group of its own."""

    def __init__(self, stack, folder, variables):
        self.stack, self.variables, self.socket = stack, variables, folder / "web"
        self.log = folder / "log"
        self.output = stack.enter_context(self.log.open("w"))
        transport = httpx.HTTPTransport(uds=str(self.socket))
        headers = {"Cookie": f"csrftoken={CSRF}", "X-CSRFToken": CSRF, "Connection": "close"}
        self.web = stack.enter_context(
            httpx.Client(transport=transport, base_url="http://localhost", headers=headers, timeout=60)
        )

    def start(self, *arguments):
        options = {"env": self.variables, "stdout": self.output, "stderr": self.output}
        process = subprocess.Popen([sys.executable, *arguments], cwd=PROJECT, process_group=0, **options)
        self.stack.callback(self.kill, process)
        return process

    def start_web(self):
        self.socket.unlink(missing_ok=True)
        process = self.start(
            "-m", "gunicorn", "--preload", "--no-control-socket", f"--bind=unix:{self.socket}", "mysite.wsgi"
        )
        self.wait(lambda: self.socket.exists() and self.log.read_text().count("Listening"))
        return process

    def kill(self, process):
        if process.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def upload(self, customer):
        return self.web.post("/", data={"customer": customer}, files={"file": b"two words"}).headers[
            "location"
        ]

    def wait(self, condition):
        eventually_sync(condition, explain=self.log.read_text)


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.skipif(postgres.find() is None, reason=postgres.MISSING)
def test_each_upload_takes_effect_once_although_web_worker_and_leader_are_killed(tmp_path):
    with ExitStack() as stack:
        server = stack.enter_context(postgres.Postgres())
        cluster = stack.enter_context(LocalCluster(tmp_path / "brokers", size=3))
        variables = environment(",".join(cluster.endpoints))
        variables |= {f"PG{name.upper()}": value for name, value in re.findall(r"(\w+)=(\S+)", server.dsn)}
        watcher = stack.enter_context(psycopg.connect(server.dsn, autocommit=True))
        watcher.execute("CREATE DATABASE uploads")
        db = stack.enter_context(psycopg.connect(server.dsn, dbname="uploads", autocommit=True))
        site = Site(stack, tmp_path, variables)
        setup = (
            site.start("manage.py", "migrate"),
            site.start("manage.py", "holdfast", "apply", "bus.toml", "-y"),
        )
        web = site.start_web()
        assert [process.wait(60) for process in setup] == [0, 0], site.log.read_text()

        def kill_at_lock(process):
            """Kill a process, and the statement with which it waits for the test's lock."""
            site.wait(lambda: watcher.execute(f"SELECT 1 {WAITING}").fetchall())
            site.kill(process)
            watcher.execute(f"SELECT pg_terminate_backend(pid, 10000) {WAITING}")

        pages = [site.upload(f"early {number}") for number in range(3)]
        with ThreadPoolExecutor(1) as thread, db.transaction():  # The web process dies between row and event.
            db.execute("LOCK holdfast_outbox")
            interrupted = thread.submit(site.upload, "interrupted")
            kill_at_lock(web)
        assert isinstance(interrupted.exception(), httpx.TransportError)
        site.start_web()
        with db.transaction():  # The relay dies after it has published the rows, and before it deletes them.
            db.execute("SELECT 1 FROM holdfast_outbox FOR UPDATE")
            kill_at_lock(site.start("manage.py", "holdfast_worker"))
        with db.transaction():  # The worker dies between the inbox's mark and the charge.
            db.execute("LOCK uploads_charge")
            kill_at_lock(site.start("manage.py", "holdfast_worker"))
        worker = site.start("manage.py", "holdfast_worker")
        site.wait(lambda: db.execute("SELECT 1 FROM uploads_charge").fetchall())
        pages += [site.upload(f"late {number}") for number in range(3)]
        cluster.brokers[cluster.wait_leader()].kill()
        site.wait(lambda: all("Status: done" in site.web.get(page).text for page in pages))

        bus = stack.enter_context(holdfast.connect_sync(cluster.endpoints))
        for group in ("mysite.count", "mysite.bill"):  # This repeats every record, as lost acks would.
            bus.seek_group(group, None, "earliest")
            site.wait(lambda group=group: not any(lag.records for lag in bus.lag(group, linearizable=True)))
        site.wait(lambda: not db.execute("SELECT 1 FROM holdfast_outbox").fetchall())
        check = site.start("manage.py", "holdfast", "apply", "bus.toml", "--check", "--strict")
        assert check.wait(60) == 0, site.log.read_text()
        worker.terminate()
        assert worker.wait(60) == 0, site.log.read_text()

        customers = [f"{when} {number}" for when in ("early", "late") for number in range(3)]
        for table in ("uploads_upload", "uploads_charge"):
            assert [row[0] for row in db.execute(f"SELECT customer FROM {table} ORDER BY 1")] == customers
        for status in ("received", "counted", "translated", "done"):
            assert sorted(f"/{int(each.value)}" for each in bus.replay(f"uploads.{status}")) == sorted(pages)

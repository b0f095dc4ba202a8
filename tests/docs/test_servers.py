"""The examples for web servers and task queues run under these, as their first lines say."""

from __future__ import annotations

import json
import queue
import re
import signal
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import holdfast

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
#: Seconds; only a program that hangs takes so long.
PATIENCE = 60.0


class Program:
    """A running program and what it prints."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self.said: list[str] = []
        self._lines: queue.Queue[str | None] = queue.Queue()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def wait_for(self, pattern: str) -> re.Match[str]:
        """The first line that is like this, from the one on that was read last."""
        deadline = time.monotonic() + PATIENCE
        while (line := self._lines.get(timeout=max(0.0, deadline - time.monotonic()))) is not None:
            if found := re.search(pattern, line):
                return found
        raise AssertionError(f"it ended without {pattern!r}:\n{''.join(self.said)}")

    def stop(self) -> int:
        """End it in order; gives its exit status."""
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(PATIENCE)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        self._reader.join()
        assert self.process.stdout is not None
        self.process.stdout.close()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.said.append(line)
            self._lines.put(line)
        self._lines.put(None)


@contextmanager
def running(arguments: list[str], environment: dict[str, str], folder: Path) -> Iterator[Program]:
    """Run a command of this installation, in a folder of its own, with the examples to import."""
    program = Program(
        subprocess.Popen(
            arguments,
            cwd=folder,
            env=environment | {"PYTHONPATH": str(EXAMPLES), "HOME": str(folder)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
    )
    try:
        yield program
    except Exception as error:
        error.add_note("".join(program.said))
        raise
    finally:
        program.close()


def first_of(broker: str, topic: str, count: int = 1) -> list[bytes]:
    """The first values of a topic, as soon as they are there."""
    with holdfast.connect_sync(broker) as bus:
        records = bus.replay(topic, follow=True)
        return [next(records).value for _ in range(count)]


def test_fastapi(broker: str, environment: dict[str, str], tmp_path: Path) -> None:
    pytest.importorskip("fastapi", reason="make installs it")
    with running(["uvicorn", "--port", "0", "fastapi_app:app"], environment, tmp_path) as server:
        url = server.wait_for(r"running on (http://\S+)")[1]
        order = json.dumps({"customer": "ada", "cents": 1250}).encode()
        request = urllib.request.Request(f"{url}/orders", order, {"Content-Type": "application/json"})
        with urllib.request.urlopen(request, timeout=PATIENCE) as answer:
            assert answer.status == 202
            assert json.load(answer)["offset"] == 0
        assert first_of(broker, "web-invoices") == [b'{"text":"ada owes 1250 cents"}']
        server.stop()
        said = "".join(server.said)
        assert "Application shutdown complete" in said
        assert "Traceback" not in said


def test_tests_of_a_web_service(environment: dict[str, str]) -> None:
    pytest.importorskip("fastapi", reason="make installs it")
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "test_fastapi_app.py"]
    nobody = environment | {"HOLDFAST_ENDPOINTS": "broker.invalid:7450"}
    done = subprocess.run(
        command, cwd=EXAMPLES, env=nobody, capture_output=True, text=True, timeout=PATIENCE, check=False
    )
    assert done.returncode == 0, done.stdout
    assert "3 passed" in done.stdout


def test_gunicorn(broker: str, environment: dict[str, str], tmp_path: Path) -> None:
    pytest.importorskip("gunicorn", reason="make installs it")
    command = ["gunicorn", "--preload", "--workers", "2", "--bind", "127.0.0.1:0", "gunicorn_app:app"]
    with running(command, environment, tmp_path) as server:
        url = server.wait_for(r"Listening at: (http://\S+)")[1]
        workers = [server.wait_for(r"Booting worker with pid: (\d+)")[1] for _ in range(2)]
        for number in range(20):
            with urllib.request.urlopen(f"{url}/page/{number}", timeout=PATIENCE) as answer:
                assert answer.read().startswith(b"click ")
        clicks = [json.loads(value) for value in first_of(broker, "clicks", 20)]
        assert {click["page"] for click in clicks} == {f"/page/{number}" for number in range(20)}
        assert {str(click["worker"]) for click in clicks} <= set(workers)
        assert server.stop() == 0
        assert "Traceback" not in "".join(server.said)


@pytest.mark.release
def test_celery(broker: str, environment: dict[str, str], tmp_path: Path) -> None:
    pytest.importorskip("celery", reason="make installs it")
    environment = environment | {"CELERY_BROKER_URL": f"sqla+sqlite:///{tmp_path}/celery.db"}
    environment.pop("PYTHONWARNINGS")  # Celery's own
    command = ["celery", "--app", "celery_tasks", "worker", "--concurrency", "2", "--loglevel", "info"]
    with running(command, environment, tmp_path) as worker:
        worker.wait_for("ready")
        order = "from celery_tasks import ship; [ship.delay(order) for order in (7, 8, 7)]"
        with running([sys.executable, "-c", order], environment, tmp_path) as caller:
            assert caller.process.wait(PATIENCE) == 0, caller.said
        for _ in range(3):
            worker.wait_for("succeeded")
        assert sorted(first_of(broker, "shipments", 2)) == [b'{"order":7}', b'{"order":8}']
        assert worker.stop() == 0
        assert "Traceback" not in "".join(worker.said)

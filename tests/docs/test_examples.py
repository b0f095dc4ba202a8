"""The examples run, and print what they are meant to show."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

import holdfast
from tests.support.waiting import eventually_sync

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"

EXPECTED = {
    "publish_replay.py": "between 6 and 9 o'clock: 30 readings of 10 sensors",
    "consumer_group.py": "billed all 200 orders",
    "handlers.py": "done: 4 parcels, the lamp before the bulb",
    "request_reply.py": "lamp Price(cents=4900)\nwe sell no piano",
    "sync_client.py": "done: remember the milk",
    "embedded.py": "0 hello from inside",
}

#: Run by ``test_servers.py``.
SERVED = {"celery_tasks.py", "fastapi_app.py", "gunicorn_app.py", "test_fastapi_app.py"}
#: Run by ``test_kafka_bridge.py`` and ``test_cluster_bridge.py``.
BRIDGES = {"kafka_bridge.py", "cluster_bridge.py"}


def test_every_example_is_run() -> None:
    assert {path.name for path in EXAMPLES.glob("*.py")} == EXPECTED.keys() | SERVED | BRIDGES


@pytest.mark.parametrize("name", sorted(EXPECTED))
def test_example(name: str, environment: dict[str, str], tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, str(EXAMPLES / name)],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, f"{done.stdout}\n{done.stderr}"
    assert EXPECTED[name] in done.stdout
    if name == "handlers.py":  # Its dead letter is logged as an error.
        assert "goes to parcels.dead" in done.stderr.splitlines()[0]
        assert done.stderr.count("Traceback") == 1
    else:
        assert done.stderr == ""


def test_the_billing_service_passes_its_own_tests():
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "billing"]
    done = subprocess.run(command, cwd=EXAMPLES, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


@pytest.mark.release
def test_the_billing_service_with_the_commands_of_its_docstring(broker, environment, tmp_path):
    source, log = (EXAMPLES / "billing/__init__.py").read_text(), tmp_path / "log"
    commands = [
        shlex.split(line, comments=True) for line in re.findall(r"(?m)^    (?:python|holdfast) .*", source)
    ]
    set_up, check, work, retries, give_up, doctor, close_books, reminders = commands
    options = {"cwd": EXAMPLES, "env": environment, "stderr": subprocess.STDOUT, "text": True}

    def run(command, status=0):
        done = subprocess.run(command, stdout=subprocess.PIPE, timeout=60, check=False, **options)
        assert done.returncode == status, done.stdout
        return done.stdout

    def wait_for_entries(count):
        eventually_sync(lambda: len(list(bus.replay("ledger"))) == count, explain=log.read_text)

    assert run(set_up) == "refused: /cents type\n"
    assert "5 checked, 0 failed" in run(check)
    with (
        holdfast.connect_sync(broker) as bus,
        log.open("w") as output,
        subprocess.Popen(work, stdout=output, **options) as worker,
    ):
        try:
            wait_for_entries(3)
            eventually_sync(lambda: bus.retries("accounts"))
            assert "KeyError: 'XXX'" in run(retries)
            wait_for_entries(3)  # Eve's next invoice still waits behind her payment.
            run(give_up)
            wait_for_entries(4)
            eventually_sync(lambda: bus.summary(topic="invoices.dead").topics[0].dead_letters)
            assert "invoices.dead holds 1 dead letter" in run(doctor, status=3)
            run(close_books)
            eventually_sync(log.read_text, lambda text: "owed: {'ada': 0, 'eve': 750}" in text)
            assert re.findall(r"invoice-\d", run(reminders)) == ["invoice-2", "invoice-3"]
            assert bus.delayed("reminders", key="ada") == []
        finally:
            worker.terminate()
    assert worker.returncode == 0

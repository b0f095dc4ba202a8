"""The examples run, and print what they are meant to show."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"

EXPECTED = {
    "publish_replay.py": "between 6 and 9 o'clock: 30 readings of 10 sensors",
    "consumer_group.py": "billed all 200 orders",
    "handlers.py": "done: 4 parcels, the lamp before the bulb",
    "request_reply.py": 'service is down\nlamp: {"cents":4900}, bulb: {"cents":350}',
    "sync_client.py": "done: remember the milk",
    "embedded.py": "0 hello from inside",
}

#: Run by ``test_servers.py``.
SERVED = {"celery_tasks.py", "django_app.py", "fastapi_app.py", "gunicorn_app.py", "test_fastapi_app.py"}
#: Run by ``test_kafka_bridge.py``.
BRIDGES = {"kafka_bridge.py"}


def test_every_example_is_run() -> None:
    assert {path.name for path in EXAMPLES.glob("*.py")} == EXPECTED.keys() | SERVED | BRIDGES


@pytest.mark.slow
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
    assert done.stderr == ""

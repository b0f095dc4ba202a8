"""The example `parcels` passes its own tests, and runs with the commands of its README."""

import os
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest
import yaml

from holdfast.chaos import postgres
from tests.support.waiting import eventually_sync

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
README = (EXAMPLES / "parcels/README.md").read_text()
COMMANDS = [
    shlex.split(line) for line in re.findall(r"(?m)^    (?:alembic|holdfast|uvicorn|python) .*", README)
]


@pytest.fixture(scope="module")
def database():
    if postgres.find() is None:
        pytest.skip(f"the example parcels: {postgres.MISSING}")
    with postgres.Postgres() as running:
        yield running.url


def test_the_example_passes_its_own_tests(database):
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "parcels"]
    variables = os.environ | {"TEST_DATABASE_URL": database}
    done = subprocess.run(command, cwd=EXAMPLES, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


@pytest.mark.release
@pytest.mark.timeout(400)
def test_the_example_runs_with_the_commands_of_its_readme(database, environment, tmp_path):
    migrate, apply, api, worker = COMMANDS
    log, socket = tmp_path / "log", tmp_path / "api"
    with ExitStack() as stack:
        output = stack.enter_context(log.open("w"))
        variables = environment | {"DATABASE_URL": database}
        options = {"cwd": EXAMPLES, "env": variables, "stdout": output, "stderr": output}
        for command in (migrate, apply):
            assert subprocess.run(command, timeout=60, check=False, **options).returncode == 0, (
                log.read_text()
            )
        processes = []
        for command in ([*api, "--uds", str(socket)], worker):
            processes.append(stack.enter_context(subprocess.Popen(command, **options)))
            stack.callback(processes[-1].kill)
        eventually_sync(lambda: "Uvicorn running" in log.read_text(), explain=log.read_text)
        transport = httpx.HTTPTransport(uds=str(socket))
        web = stack.enter_context(httpx.Client(transport=transport, base_url="http://api", timeout=30))
        statuses = ["registered", "scanned", "delivered"]
        for status in statuses:
            web.post("/parcels/P1/statuses", json={"status": status}).raise_for_status()
        eventually_sync(lambda: web.get("/tracking/P1").json() == statuses, explain=log.read_text)
        for process in processes[1:]:
            process.terminate()
            assert process.wait(60) == 0, log.read_text()


def test_the_compose_file_runs_the_same_commands():
    services = yaml.safe_load((EXAMPLES / "parcels/compose.yml").read_text())["services"]
    for name, command in zip(("migrate", "apply", "api", "worker"), COMMANDS, strict=True):
        assert services[name]["command"][: len(command)] == command


def test_the_guide_quotes_its_code():
    guide = (EXAMPLES.parent / "docs/build/exactly-once.md").read_text()
    quotes = re.findall(r"(?s)<!-- from: (\S+) -->\n```python\n(.*?)```", guide)
    assert quotes
    for name, code in quotes:
        assert code in (EXAMPLES / "parcels" / name).read_text()

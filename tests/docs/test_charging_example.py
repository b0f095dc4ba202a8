"""The example `charging` passes its own tests, runs by its README, and matches its guide."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

import holdfast
from holdfast.chaos import postgres
from tests.support.waiting import eventually_sync

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"


@pytest.fixture
def database():
    if postgres.find() is None:
        pytest.skip(f"the example charging: {postgres.MISSING}")
    with postgres.Postgres() as running:
        yield running.url


@pytest.mark.slow
def test_the_example_passes_its_own_tests(database):
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "charging"]
    variables = os.environ | {"TEST_DATABASE_URL": database}
    done = subprocess.run(command, cwd=EXAMPLES, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


@pytest.mark.release
@pytest.mark.timeout(400)
def test_the_commands_of_the_readme_correct_an_invoice(database, broker, environment):
    readme = (EXAMPLES / "charging/README.md").read_text()
    tables, apply, worker = map(shlex.split, re.findall(r"(?m)^    ((?:python|holdfast) .*)", readme))
    (switch,) = map(shlex.split, re.findall(r"`(python .*?)`", readme))
    options = {"cwd": EXAMPLES, "env": environment | {"DATABASE_URL": database, "MODELS": "1,2"}}
    for command in (tables, apply):
        subprocess.run(command, timeout=60, check=True, **options)
    with holdfast.connect_sync(broker) as bus, subprocess.Popen(worker, **options) as process:

        def invoices():
            return [record.payload["cents"] for record in bus.replay("invoices", payload=dict)]

        try:
            for event in ({"type": "reading", "site": "depot", "wh": 1000}, {"type": "stopped"}):
                bus.publish("sessions", event | {"session": "s"}, key="s")
            eventually_sync(lambda: invoices() == [40])
            subprocess.run(switch, timeout=60, check=True, **options)
            eventually_sync(lambda: invoices() == [40, 25])
        finally:
            process.kill()


def test_the_guide_quotes_its_code():
    guide = (EXAMPLES.parent / "docs/build/stateful.md").read_text()
    quotes = re.findall(r"(?s)<!-- from: (\S+) -->\n```\w+\n(.*?)```", guide)
    assert len(quotes) == guide.count("```") // 2
    assert [code for name, code in quotes if code not in (EXAMPLES / "charging" / name).read_text()] == []

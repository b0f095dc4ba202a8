"""The tutorial's worker runs on a secure cluster with nothing but the grants of `allow-worker`."""

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

import holdfast
from holdfast.chaos import postgres
from holdfast.chaos.processes import LocalCluster
from tests.support.waiting import eventually_sync

PAGE = (Path(__file__).resolve().parents[2] / "docs/start/first-service.md").read_text()
FILES = re.findall(r"^<!-- save: (\S+) -->\n```\w*\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
CREATE_TABLES = re.search(r"^python -c '(.*)'$", PAGE, re.MULTILINE)[1]
ALLOW_WORKER = shlex.split(re.search(r"`holdfast (auth allow-worker .*?)`", PAGE)[1])
HOLDFAST = [sys.executable, "-m", "holdfast.cli"]


@pytest.fixture
def broker(cluster):
    return cluster.endpoints[0]


@pytest.fixture
def cluster(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("cluster"), size=1, secure=True) as running:
        yield running


@pytest.fixture
def database():
    if postgres.find() is None:
        pytest.skip(f"the tutorial: {postgres.MISSING}")
    with postgres.Postgres() as running:
        yield running.url


@pytest.mark.release
def test_the_worker_bills_and_rejects_with_only_the_grants_of_allow_worker(
    cluster, database, environment, tmp_path
):
    def as_(identity):
        files = {
            f"HOLDFAST_{name.upper()}": it for name, it in cluster.security.client_files(identity).items()
        }
        return {"cwd": tmp_path, "env": environment | files | {"DATABASE_URL": database}}

    def administer(*command):
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=60, check=False, **as_("admin")
        )
        assert done.returncode == 0, done.stderr

    for name, text in FILES:
        (tmp_path / name).write_text(text)
    administer(*HOLDFAST, "apply", "bus.toml", "--yes")
    administer(*HOLDFAST, *ALLOW_WORKER)
    administer(sys.executable, "-W", "ignore::ResourceWarning", "-c", CREATE_TABLES)
    log, command = tmp_path / "worker.log", [*HOLDFAST, "run", "worker:bus", "--json"]
    with (
        holdfast.connect_sync(cluster.endpoints, **cluster.security.client_files()) as bus,
        log.open("w") as output,
        subprocess.Popen(command, stderr=output, **as_(ALLOW_WORKER[2])) as worker,
    ):
        try:
            for cents in (-1, 1250):
                bus.publish("orders", {"customer": "ada", "cents": cents}, key="ada")
            eventually_sync(lambda: "a negative price" in log.read_text(), explain=log.read_text)
            assert bus.group("billing").definition.retry.attempts == 15
            eventually_sync(
                lambda: not any(each.records for each in bus.lag("billing")), explain=log.read_text
            )
            assert [json.loads(record.value)["cents"] for record in bus.replay("orders.dead")] == [-1]
        finally:
            worker.terminate()
    assert worker.returncode == 0
    lines = [json.loads(line) for line in log.read_text().splitlines() if line.startswith("{")]
    complaints = [line["message"] for line in lines if line["level"].lower() != "info"]
    assert [text for text in complaints if "goes to orders.dead" not in text] == []

"""The example `documents` passes its own tests, survives faults on real brokers, and matches its guide."""

import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import httpx
import pytest

import holdfast
from holdfast.chaos import postgres
from holdfast.chaos.processes import LocalCluster
from tests.docs.guide import blocks
from tests.support.waiting import eventually_sync

pytestmark = pytest.mark.slow  # `make test` does not install Flask.

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples"
PAGE = "build/pipelines.md"


@pytest.fixture
def database(request, tmp_path):
    if request.param == "sqlite":
        yield f"sqlite:///{tmp_path}/documents.db?timeout=30"
        return
    if postgres.find() is None:
        pytest.skip(f"the example documents: {postgres.MISSING}")
    with postgres.Postgres() as running:
        yield running.url


@pytest.fixture
def cluster(tmp_path):
    with LocalCluster(tmp_path / "cluster") as running:
        yield running


@pytest.fixture
def broker(cluster):
    """Give each test's environment brokers of its own, which the test may kill."""
    return ",".join(cluster.endpoints)


@pytest.fixture
def start(environment, database, tmp_path):
    """Yield a function that starts a command, and returns its process and a reader of its output."""
    variables = environment | {"DATABASE_URL": database, "PYTHONPATH": str(EXAMPLES)}

    @contextmanager
    def running(command, cwd=tmp_path, **more):
        path = tmp_path / f"{len(list(tmp_path.glob('*.out')))}.out"
        options = {"cwd": cwd, "env": variables | more, "stderr": subprocess.STDOUT, "process_group": 0}
        with path.open("w") as out, subprocess.Popen(shlex.split(command), stdout=out, **options) as process:
            try:
                yield process, path.read_text
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

    with ExitStack() as stack:
        yield lambda command, **options: stack.enter_context(running(command, **options))


def url_in(output):
    return eventually_sync(lambda: re.search(r"http://127\.0\.0\.1:\d+", output()), explain=output)[0]


def upload(web, customer, content):
    return web.post(f"/customers/{customer}/documents", content=content).json()["id"]


def wait_for(web, key, **wanted):
    def read():
        return web.get(f"/documents/{key}").json()

    return eventually_sync(read, lambda found: wanted.items() <= found.items(), interval=0.2)


def keys(bus, topic):
    return [record.key.decode() for record in bus.replay(topic, linearizable=True) if record.key]


@pytest.mark.release(but=["sample"])
@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    ("database", "chosen"),
    [
        pytest.param("postgres", "concurrent or deadline or earlier_run or overtakes", id="sample"),
        pytest.param("postgres", "", id="postgres"),
        pytest.param("sqlite", "", id="sqlite"),
    ],
    indirect=["database"],
)
def test_the_example_passes_its_own_tests(database, chosen):
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "documents", "-k", chosen]
    variables = os.environ | {"TEST_DATABASE_URL": database}
    done = subprocess.run(command, cwd=EXAMPLES, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    "database", ["sqlite", pytest.param("postgres", marks=pytest.mark.release)], indirect=True
)
def test_each_valid_document_becomes_ready_once_despite_faults(cluster, broker, start, tmp_path):
    example, output = start("python -m documents --port 0 --quota 3")
    log = (tmp_path / "documents.log").read_text
    with httpx.Client(base_url=url_in(output), timeout=60) as web, holdfast.connect_sync(broker) as bus:
        crashing = [upload(web, "unlucky", "crash") for _ in range(10)]
        eventually_sync(lambda: '" 429 ' in log(), explain=log)
        web.delete("/customers/large").raise_for_status()  # Its pages are running, parked or queued.
        valid = {upload(web, "ada", text): text for text in ("a\nb\nc", "d\ne")}
        cluster.brokers[cluster.wait_leader()].kill()
        valid |= {upload(web, "bob", text): text for text in ("f\ng\nh", "")}

        small = eventually_sync(lambda: re.search(r"small: (\w+) is ready", output()), explain=log)
        valid[small[1]] = "hello\nworld"
        for key, text in valid.items():
            wait_for(web, key, status="ready", translation=text.upper(), cents=len(text.splitlines()))
        for key in crashing:
            assert wait_for(web, key, status="failed")["error"].endswith("status -11")
        for group in ("documents.parse", "documents.translate"):
            eventually_sync(lambda group=group: not any(each.records for each in bus.lag(group)), explain=log)

        # The deletion follows all earlier events through the outbox, so a second "ready" would show after it.
        dead = keys(bus, "documents.dead")
        web.delete("/customers/unlucky").raise_for_status()
        eventually_sync(lambda: not keys(bus, "documents.dead"), explain=log)
        assert len(dead) == len(crashing) + 3
        assert sorted(keys(bus, "documents.ready")) == sorted(valid)
    example.send_signal(signal.SIGINT)
    assert example.wait(60) == 0, output()


@pytest.mark.release
@pytest.mark.timeout(400)
@pytest.mark.parametrize("database", ["sqlite", "postgres"], indirect=True)
def test_the_separate_parts_survive_killed_workers(broker, start):
    (commands,) = blocks(PAGE, "Run the parts separately", "sh")
    *set_up, stand_in, server, work = re.sub(r"--port \d+", "--port 0", commands).splitlines()
    for command in set_up:
        process, output = start(command, cwd=EXAMPLES)
        assert process.wait(90) == 0, output()
    api, url = (url_in(start(command)[1]) for command in (stand_in, server))
    with httpx.Client(base_url=url, timeout=60) as web, holdfast.connect_sync(broker) as bus:
        uploaded = [upload(web, "ada", "page\n" * 20) for _ in range(5)]
        workers, output = start(work, API_URL=api)
        eventually_sync(lambda: keys(bus, "documents.ready"), explain=output)
        for member in bus.group("documents.translate").members:
            os.kill(int(member.name.rpartition(":")[2]), signal.SIGKILL)
        for key in uploaded:
            wait_for(web, key, status="ready", cents=20)
        web.post("/reprocess").raise_for_status()
        for key in uploaded:
            wait_for(web, key, status="ready", cents=40)
        assert sorted(keys(bus, "documents.ready")) == sorted(uploaded * 2)
    workers.terminate()
    assert workers.wait(60) == 0, output()


@pytest.mark.release
@pytest.mark.timeout(400)
def test_the_example_and_the_recipe_for_flask_pass_strict_mypy(tmp_path):
    (recipe,) = blocks("build/frameworks.md", "Flask-SQLAlchemy")
    (tmp_path / "recipe.py").write_text(
        "import flask, flask_sqlalchemy, holdfast\n"
        "from holdfast.integrations.sqlalchemy import Database\n"
        "app = flask.Flask('shop')\n"
        "db = flask_sqlalchemy.SQLAlchemy(app)\n"
        "class OrderPlaced: ...\n"
        "def create_invoice(order: OrderPlaced) -> None: ...\n" + recipe
    )
    command = [sys.executable, "-m", "mypy", "--exclude=test_", "examples/documents", tmp_path / "recipe.py"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_guide_quotes_its_code():
    guide = (ROOT / "docs" / PAGE).read_text()
    quotes = re.findall(r"(?s)<!-- from: (\S+) -->\n```\w+\n(.*?)```", guide)
    assert len(quotes) == len(re.findall(r"```(?:python|toml)", guide))
    for name, code in quotes:
        assert code in (EXAMPLES / "documents" / name).read_text()

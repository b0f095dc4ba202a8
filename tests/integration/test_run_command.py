"""`holdfast run` as a process of its own."""

import asyncio
import json
import sys
from contextlib import asynccontextmanager

import pytest

import holdfast
from holdfast.cli.run import run
from holdfast.testing import embedded_broker
from tests.waiting import eventually

APP = """
import logging, holdfast
bus = holdfast.{connect}({address!r})

@bus.subscriber("orders", group="billing")
def bill(order: str):
    logging.info("version 1 got %s", order)
"""


@asynccontextmanager
async def worker(folder, connect, *options):
    """Run a worker until it has handled a record, and yield a client and a reader of the worker's log."""
    async with embedded_broker() as address, holdfast.connect(address) as bus:
        await bus.create_topic("orders")
        await bus.publish("orders", "first")
        (folder / "app.py").write_text(APP.format(connect=connect, address=address))
        log = folder / "log"
        with log.open("w") as output:
            command = [sys.executable, "-m", "holdfast.cli", "run", "app:bus", *options]
            process = await asyncio.create_subprocess_exec(*command, cwd=folder, stderr=output)
        try:
            await eventually(log.read_text, lambda text: "version 1 got first" in text)
            yield bus, log.read_text
        finally:
            process.terminate()
            await process.wait()
        assert process.returncode == 0
        assert (await bus.group("billing")).members == ()


@pytest.mark.slow
async def test_a_blocking_client_runs_until_sigterm_and_logs_json(tmp_path):
    async with worker(tmp_path, "connect_sync", "--json") as (_, log):
        pass
    messages = [json.loads(line)["message"] for line in log().splitlines() if line.startswith("{")]
    assert "group billing: starting app.bill on orders" in messages
    assert messages[-1] == "stopped"


@pytest.mark.slow
async def test_reload_survives_a_mistake_and_runs_the_corrected_handler(tmp_path):
    async with worker(tmp_path, "connect", "--reload") as (bus, log):
        app = tmp_path / "app.py"
        corrected = app.read_text().replace("version 1", "version 2")
        app.write_text("import a_missing_library")
        await eventually(log, lambda text: 'app.py", line 1' in text)
        await bus.publish("orders", "second")
        app.write_text(corrected)
        await eventually(log, lambda text: "version 2 got second" in text)
    assert log().count("got first") == 1


@pytest.mark.parametrize(
    ("target", "cause"),
    [
        ("json", "module:attribute"),
        ("no_app:bus", "no module"),
        ("json:bus", "no attribute"),
        ("json:loads", "not a client"),
    ],
)
def test_a_wrong_target_is_a_usage_error(target, cause, capsys, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    assert run(["run", target]) == 2
    assert cause in capsys.readouterr().err

"""`holdfast run` as a process of its own."""

import asyncio
import json
import re
import sys
from contextlib import AsyncExitStack, asynccontextmanager

import httpx
import pytest

import holdfast
from holdfast.chaos.ports import free_ports
from holdfast.cli.actions import worker_probes
from holdfast.cli.run import run
from holdfast.common.members import Address
from holdfast.testing import embedded_broker
from tests.support.waiting import eventually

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


FACTORY = """
import contextlib, logging, holdfast

@contextlib.contextmanager
def lifespan(bus):
    yield
    logging.info("resources closed")

def create():
    bus = holdfast.{connect}({address!r}, lifespan=lifespan)
    for name in ("orders", "refunds"):
        bus.subscriber(name, group=name)(lambda value: None)
    return bus
"""


@pytest.mark.slow
@pytest.mark.parametrize("connect", ["connect", "connect_sync"])
async def test_a_factorys_worker_is_ready_only_while_all_handlers_are_in_their_groups(tmp_path, connect):
    log, settings = tmp_path / "log", {"listen": f"127.0.0.1:{free_ports(1, run=4)[0]}"}

    async def probes():
        return [(await http.get(f"http://127.0.0.1:{port}/{x}")).status_code for x in ("healthz", "readyz")]

    async with AsyncExitStack() as broker, httpx.AsyncClient(trust_env=False) as http:
        address = await broker.enter_async_context(embedded_broker(tmp_path / "data", settings))
        bus = await broker.enter_async_context(holdfast.connect(address))
        await bus.create_topic("orders")
        (tmp_path / "app.py").write_text(FACTORY.format(connect=connect, address=address))
        with log.open("w") as output:
            command = [sys.executable, "-m", "holdfast.cli", "run", "app:create", "--health", "127.0.0.1:0"]
            process = await asyncio.create_subprocess_exec(*command, cwd=tmp_path, stderr=output)
        try:
            await eventually(bus.groups, explain=log.read_text)
            port = re.search(r"on port (\d+)", log.read_text())[1]
            assert await probes() == [200, 503]
            await bus.create_topic("refunds")
            await eventually(probes, [200, 200].__eq__)
            await broker.aclose()
            await eventually(probes, [200, 503].__eq__)
            await broker.enter_async_context(embedded_broker(tmp_path / "data", settings))
            await eventually(probes, [200, 200].__eq__)
        finally:
            process.terminate()
            await process.wait()
    assert process.returncode == 0
    assert "resources closed" in log.read_text()


async def test_a_blocked_event_loop_is_not_alive(monkeypatch):
    monkeypatch.setattr(worker_probes, "_BLOCKED_SECONDS", 0)
    address = Address("127.0.0.1", free_ports(1)[0])
    with worker_probes.serve_probes(address, lambda: True, asyncio.get_running_loop()):
        # This call itself blocks the loop.
        assert httpx.get(f"http://{address}/healthz", trust_env=False).status_code == 503


@pytest.mark.parametrize(
    ("target", "cause"),
    [
        ("json", "module:attribute"),
        ("no_app:bus", "no module"),
        ("json:bus", "no attribute"),
        ("os:getcwd", "returns a str"),
        ("asyncio:sleep", "is async"),
        ("json:loads", "not a client"),
    ],
)
def test_a_wrong_target_is_a_usage_error(target, cause, capsys, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    assert run(["run", target]) == 2
    assert cause in capsys.readouterr().err

"""`holdfast run` as a process of its own."""

import asyncio
import json
import re
import socket
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from unittest.mock import AsyncMock, MagicMock

import httpx
import pytest

import holdfast
from holdfast.chaos.ports import free_ports
from holdfast.cli.run import run
from holdfast.client.transport.connection import Connection
from holdfast.common.members import Address
from holdfast.errors import TlsError, UnauthenticatedError, UnavailableError
from holdfast.integrations.running import probes as worker_probes
from holdfast.integrations.running.start import WorkerStart
from holdfast.testing import embedded_broker
from tests.support.waiting import eventually

APP = """
import logging, holdfast
bus = holdfast.{connect}({address!r})

@bus.subscriber("orders", group="billing")
def bill(order: str):
    logging.info("version 1 got %s", order)
    print("printed", order)
    if "forged" in order:
        raise holdfast.RejectRecord(order) from ValueError(order)
"""


@asynccontextmanager
async def worker(folder, connect, *options):
    """Run a worker until it has handled a record, and yield a client and a reader of the worker's log."""
    async with embedded_broker() as address, holdfast.connect(address) as bus:
        await bus.create_topic("orders")
        await bus.publish("orders", "first")
        (folder / "app.py").write_text(APP.format(connect=connect, address=address))
        log = folder / "log"
        with log.open("w") as output, (folder / "printed").open("w") as printed:
            command = [sys.executable, "-m", "holdfast.cli", "run", "app:bus", *options]
            process = await asyncio.create_subprocess_exec(
                *command, cwd=folder, stdout=printed, stderr=output
            )
        try:
            await eventually(log.read_text, lambda text: "version 1 got first" in text)
            yield bus, log.read_text
        finally:
            process.terminate()
            await process.wait()
        assert process.returncode == 0
        assert (await bus.group("billing")).members == ()


async def test_a_blocking_client_runs_until_sigterm_and_logs_json(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    async with worker(tmp_path, "connect_sync", "--json") as (_, log):
        # The handler's `print` reaches a file while the worker still runs.
        await eventually((tmp_path / "printed").read_text, lambda text: text == "printed first\n")
    messages = [json.loads(line)["message"] for line in log().splitlines() if line.startswith("{")]
    assert "group billing: starting app.bill on orders" in messages
    assert messages[-1] == "stopped"


async def test_a_line_break_in_an_exception_begins_no_line_of_the_text_log(tmp_path):
    async with worker(tmp_path, "connect") as (bus, log):
        await bus.publish("orders", "a\nforged\r\nforged\rforged\u2028forged\x85forged")
        await eventually(log, lambda text: "RejectRecord: a" in text)
    assert "ValueError: a" in log()
    assert not [line for line in log().splitlines() if line.startswith("forged")]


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


@pytest.mark.parametrize("state", list(holdfast.WorkerState))
def test_the_probes_follow_the_state(state, monkeypatch):
    monkeypatch.setattr(worker_probes, "text_server", lambda _, answer: answers.append(answer) or MagicMock())
    answers = []
    with worker_probes.serve_probes(Address("127.0.0.1", 0), lambda: holdfast.WorkerStatus(state, "why")):
        failure = 503, f"{state.name.lower()}: why\n".encode()
        assert answers[0]("/healthz") == (failure if state.name == "STUCK" else (200, b"ok\n"))
        assert answers[0]("/readyz") == ((200, b"ok\n") if state.name in ("WORKING", "RESTING") else failure)


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")
def test_probes_without_a_host_listen_on_both_versions_of_ip():
    status = holdfast.WorkerStatus(holdfast.WorkerState.WORKING)
    with worker_probes.serve_probes(worker_probes.parse_health(":0"), lambda: status) as port:
        for host in ("127.0.0.1", "[::1]"):
            assert httpx.get(f"http://{host}:{port}/healthz", trust_env=False).status_code == 200


@pytest.mark.release(but=["connect({})-True", "connect_sync({})-False"])
@pytest.mark.parametrize("brokers_come", [True, False])
@pytest.mark.parametrize("client", ["connect({})", "connect_sync({})", "connect_sync({}, lazy=True)"])
@pytest.mark.not_with_secure("the worker knows only the broker's plain port")
async def test_a_worker_waits_for_absent_brokers_and_says_why(tmp_path, client, brokers_come):
    log, (port, health) = tmp_path / "log", free_ports(2, run=4)
    client = client.format(f"'127.0.0.1:{port}', connect_timeout=0.5")
    (tmp_path / "app.py").write_text(APP.replace("{connect}({address!r})", client))
    with log.open("w") as output:
        command = [sys.executable, "-m", "holdfast.cli", "run", "app:bus", "--json", "--health"]
        process = await asyncio.create_subprocess_exec(
            *command, f"127.0.0.1:{health}", cwd=tmp_path, stderr=output
        )
    async with AsyncExitStack() as stack, httpx.AsyncClient(trust_env=False) as http:
        try:
            await eventually(log.read_text, lambda text: '"the worker is waiting: no broker answers' in text)
            live, ready = [await http.get(f"http://127.0.0.1:{health}/{x}") for x in ("healthz", "readyz")]
            assert (live.status_code, ready.status_code) == (200, 503)
            assert ready.text.startswith("waiting: no broker answers")
            if brokers_come:
                broker = embedded_broker(tmp_path / "data", {"listen": f"127.0.0.1:{port}"})
                async with holdfast.connect(await stack.enter_async_context(broker)) as bus:
                    await bus.create_topic("orders")
                    await bus.publish("orders", "first")
                await eventually(log.read_text, lambda text: "version 1 got first" in text)
        finally:
            process.terminate()
            await eventually(lambda: process.returncode is not None, explain=log.read_text)
    assert process.returncode == 0, log.read_text()


@pytest.mark.parametrize("error", [UnauthenticatedError, TlsError])
async def test_refused_credentials_end_the_wait(error, monkeypatch):
    monkeypatch.setattr(Connection, "start", AsyncMock(side_effect=[UnavailableError("away"), error("no")]))
    with WorkerStart(None) as start, start.waiting_for_brokers(), pytest.raises(error):
        await holdfast.connect("127.0.0.1:1").start()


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

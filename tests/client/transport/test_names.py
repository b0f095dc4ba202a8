"""A client and a command that reach no broker say whether DNS is the cause."""

import socket
import threading

import pytest

import holdfast
from holdfast.chaos.ports import free_ports
from holdfast.cli.framework.session import with_client
from holdfast.client.transport import name_watch
from holdfast.common.name_check import NameCheck
from holdfast.errors import HoldfastError, UnavailableError
from tests.support.fake_bus import FakeCluster
from tests.support.waiting import eventually


async def test_connect_names_a_lookup_without_an_answer(monkeypatch):
    address, over = f"localhost:{free_ports(1)[0]}", threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: over.wait())
    try:
        with pytest.raises(UnavailableError, match=r"DNS lookup failed for localhost \(no answer\)"):
            await holdfast.connect(address, connect_timeout=0.1).start()
    finally:
        over.set()


@pytest.mark.parametrize(
    "call",
    [lambda bus: bus.topics(timeout=0.1), lambda bus: bus._connected.leader(0.1)],
    ids=["call", "search"],
)
async def test_a_running_client_logs_a_lookup_without_an_answer(monkeypatch, caplog, call):
    over = threading.Event()
    monkeypatch.setattr(name_watch, "_CONNECT_SECONDS", 0.01)
    monkeypatch.setattr(name_watch, "_ANSWER_SECONDS", 0.01)
    async with FakeCluster(1) as cluster:
        bus = holdfast.connect(cluster.nodes[0].address.replace("127.0.0.1", "localhost"), discover=False)
        await bus.start()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: over.wait())
    try:
        await eventually(lambda: not bus._connected.any().reached)
        with pytest.raises(HoldfastError):
            await call(bus)
        await eventually(lambda: "DNS lookup failed for localhost (no answer)" in caplog.text)
    finally:
        over.set()
        await bus.close()


def test_a_command_names_an_unknown_host_and_does_not_advise_a_new_broker(monkeypatch):
    def getaddrinfo(*_, **__):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    with pytest.raises(UnavailableError, match=r"DNS lookup failed for broker\.test") as raised:
        with_client("broker.test:7450", lambda bus: bus.topics())
    assert "holdfast serve" not in str(raised.value)


async def test_known_names_and_numbers_are_not_blamed():
    names = NameCheck(["localhost:1", "127.0.0.1:1", "[::1]:1", "dns://127.0.0.1:1/broker.test:1"])
    names.start()
    await names.wait(30)
    assert names.failure() == ""

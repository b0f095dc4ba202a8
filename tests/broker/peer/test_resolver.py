"""Names of brokers: all their addresses, and new ones."""

from __future__ import annotations

import queue
import select
import socket
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from holdfast.chaos.ports import free_ports
from holdfast.rpc.peer.resolver import Address, Resolver

from .nodes import Node, pump


class Names:
    """Answers look-ups in place of the system's resolver."""

    def __init__(self) -> None:
        self.hosts: list[str] = []
        self.asked = 0
        self.now = 0.0
        self.fails = False
        self.speaks = threading.Event()
        self.speaks.set()

    def getaddrinfo(self, host: str, port: int, **_: Any) -> list[Any]:
        self.asked += 1
        host.encode("idna")
        self.speaks.wait()
        if self.fails:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        if not self.hosts:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [
            (socket.AF_INET6, socket.SOCK_STREAM, 6, "", (at, port, 0, 0))
            if ":" in at
            else (socket.AF_INET, socket.SOCK_STREAM, 6, "", (at, port))
            for at in self.hosts
        ]


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Names:
    names = Names()
    monkeypatch.setattr("holdfast.rpc.peer.resolver.socket.getaddrinfo", names.getaddrinfo)
    return names


@pytest.fixture
def answered() -> queue.SimpleQueue[None]:
    return queue.SimpleQueue()


@pytest.fixture
def resolver(names: Names, answered: queue.SimpleQueue[None]) -> Iterator[Resolver]:
    resolver = Resolver(lambda: answered.put(None), lambda: names.now)
    yield resolver
    names.speaks.set()
    resolver.close()


def host(found: Address | None) -> Any:
    return None if found is None else found[1][0]


def test_all_addresses_are_handed_out_in_turn_and_then_those_of_a_new_look_up(
    names: Names, resolver: Resolver, answered: queue.SimpleQueue[None]
) -> None:
    names.hosts = ["::1", "127.0.0.1"]
    assert resolver.lookup("broker", 1) is None
    answered.get(timeout=10)
    assert host(resolver.lookup("broker", 1)) == "::1"
    names.hosts = ["127.0.0.2"]
    assert host(resolver.lookup("broker", 1)) == "127.0.0.1"
    answered.get(timeout=10)
    assert host(resolver.lookup("broker", 1)) == "127.0.0.2"


def test_a_peer_that_was_reached_is_looked_up_anew_when_it_is_dialled_again(
    names: Names, resolver: Resolver, answered: queue.SimpleQueue[None]
) -> None:
    names.hosts = ["127.0.0.1", "127.0.0.2"]
    resolver.lookup("broker", 1)
    answered.get(timeout=10)
    resolver.lookup("broker", 1)
    resolver.forget("broker", 1)
    names.hosts = ["127.0.0.3"]
    assert resolver.lookup("broker", 1) is None
    answered.get(timeout=10)
    assert host(resolver.lookup("broker", 1)) == "127.0.0.3"


@pytest.fixture
def reached(names, resolver, answered):
    names.hosts = ["127.0.0.1", "127.0.0.2"]
    resolver.lookup("broker", 1)
    answered.get(timeout=10)
    resolver.forget("broker", 1)


@pytest.mark.usefixtures("reached")
@pytest.mark.parametrize("is_silent", [True, False], ids=["silent", "failing"])
def test_the_last_answer_serves_while_dns_is_down(names, resolver, answered, caplog, is_silent):
    names.fails = True
    if is_silent:
        names.speaks.clear()
    assert resolver.lookup("broker", 1) is None
    if not is_silent:
        answered.get(timeout=10)
    names.now += 0.5
    assert [host(resolver.lookup("broker", 1)) for _ in range(4)] == names.hosts * 2
    [warning] = caplog.messages
    assert "the DNS lookup of broker failed" in warning
    assert "last known address" in warning


@pytest.mark.usefixtures("reached")
@pytest.mark.parametrize("name", ["broker", "mis..spelt"])
def test_a_name_that_does_not_exist_is_logged_and_not_dialled(names, resolver, answered, caplog, name):
    names.hosts = []
    for _ in range(3):
        assert resolver.lookup(name, 1) is None
        answered.get(timeout=10)
        names.now += 1
    [warning] = caplog.messages
    assert f"the DNS lookup of {name} failed" in warning


def test_a_hanging_dial_of_the_last_address_ends_when_dns_names_a_new_one(names, monkeypatch):
    monkeypatch.setattr("holdfast.rpc.peer.tcp.HANDSHAKE_SECONDS", 3600)
    ports = dict(zip("ab", free_ports(2), strict=True))
    names.hosts = ["127.0.0.2"]
    a, b = Node("a", ports, host="broker.test"), Node("b", ports)
    try:
        pump([a], lambda: names.asked > 1, 30)
        names.fails, asked = True, names.asked
        pump([a], lambda: names.asked > asked + 1, 30)
        with socket.create_server(("127.0.0.2", ports["b"])) as silent:
            pump([a], lambda: bool(select.select([silent], [], [], 0)[0]), 30)
            names.hosts, names.fails = ["127.0.0.1"], False
            pump([a, b], lambda: bool(a.seen and b.seen), 30)
    finally:
        a.transport.close()
        b.transport.close()

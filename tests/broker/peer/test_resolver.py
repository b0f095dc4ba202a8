"""Names of brokers: all their addresses, and new ones."""

from __future__ import annotations

import queue
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from holdfast.rpc.peer.resolver import Address, Resolver


class Names:
    """Answers look-ups in place of the system's resolver."""

    def __init__(self) -> None:
        self.hosts: list[str] = []
        self.asked = 0

    def getaddrinfo(self, host: str, port: int, **_: Any) -> list[Any]:
        self.asked += 1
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
    resolver = Resolver(lambda: answered.put(None))
    yield resolver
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

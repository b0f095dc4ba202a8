"""Who finds no broker is told so at once, and who waits for one finds it."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator

import pytest

from holdfast.chaos.ports import free_ports
from holdfast.cli.framework import session
from holdfast.cli.run import run
from holdfast.errors import ConfigurationError, TlsError, UnavailableError


@pytest.fixture
def silent() -> Iterator[socket.socket]:
    """A port of ours on which nobody listens yet: connections are refused."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound


def address(bound: socket.socket) -> str:
    return f"127.0.0.1:{bound.getsockname()[1]}"


async def test_refused_connections_are_not_waited_for(
    silent: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    slept: list[float] = []
    pause = asyncio.sleep

    async def sleep(seconds: float) -> None:
        slept.append(seconds)
        await pause(seconds)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    with pytest.raises(UnavailableError):
        await session._find_listener([address(silent), address(silent)])
    assert sum(slept) < 1


async def test_a_broker_that_is_starting_is_waited_for_when_asked(
    silent: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOLDFAST_CLI_WAIT", "60")
    looking = asyncio.ensure_future(session._find_listener([address(silent)]))
    done, _ = await asyncio.wait([looking], timeout=0.05)
    assert not done
    silent.listen()
    await looking
    monkeypatch.setenv("HOLDFAST_CLI_WAIT", "long")
    with pytest.raises(ConfigurationError, match="HOLDFAST_CLI_WAIT='long'"):
        await session._find_listener([address(silent)])


def test_a_plain_text_call_to_secure_brokers_names_the_tls_port() -> None:
    async def work(_: object) -> None:
        raise AssertionError("nobody takes plain text")

    (port,) = free_ports(1, run=4)
    told = pytest.raises(TlsError, match=f"certificates at 127.0.0.1:{port + 3}")
    with socket.create_server(("127.0.0.1", port + 3)), told:
        session.with_client(f"127.0.0.1:{port}", work)
    with pytest.raises(UnavailableError, match="start one"):
        session.with_client(f"127.0.0.1:{port}", work)


@pytest.mark.parametrize("words", [["doctor"], ["cluster", "status", "--timeout", "0.2"]])
def test_a_port_that_accepts_connections_is_no_reason_to_start_a_broker(words, capsys, monkeypatch) -> None:
    monkeypatch.setattr(session, "_ANSWER_SECONDS", 0.2)
    (port,) = free_ports(1, run=4)
    with socket.create_server(("127.0.0.1", port)):
        assert run([*words, "-e", f"127.0.0.1:{port}"]) == 1
    error = capsys.readouterr().err
    assert ("limit of open files" in error, "start one" in error) == (True, False)


@pytest.mark.parametrize("options", [[], ["--wait", "--timeout", "0.2"]])
def test_cluster_status_says_that_the_brokers_require_tls(options, capsys) -> None:
    (port,) = free_ports(1, run=4)
    with socket.create_server(("127.0.0.1", port + 3)):
        assert run(["cluster", "status", "-e", f"127.0.0.1:{port}", *options]) == 1
    lines = capsys.readouterr().err.splitlines()
    assert lines
    assert all("the broker requires TLS" in line for line in lines)


async def test_a_silent_connection_says_nothing_about_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = [asyncio.Future(), asyncio.Future(), asyncio.Future()]
    answers[-1].set_result(True)

    async def takes_connections(_: str) -> bool:
        return await answers.pop(0)

    monkeypatch.setattr(session, "takes_connections", takes_connections)
    await session._find_listener(["holdfast:7450"])
    assert not answers


async def test_a_probe_that_is_cancelled_at_any_moment_leaves_no_socket_open(monkeypatch):
    made = []

    class Noted(socket.socket):
        def __init__(self, *arguments, **options):
            super().__init__(*arguments, **options)
            made.append(self)

    async def resolve(host, port, **_):
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port))]

    with socket.create_server(("127.0.0.1", 0), backlog=100) as listener:
        monkeypatch.setattr(socket, "socket", Noted)
        monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", resolve)
        for turns in range(15):
            probe = asyncio.create_task(session.takes_connections(f"127.0.0.1:{listener.getsockname()[1]}"))
            for _ in range(turns):
                await asyncio.sleep(0)
            probe.cancel()
            await asyncio.wait([probe])
    await asyncio.sleep(0)
    assert made
    assert [each for each in made if each.fileno() >= 0] == []

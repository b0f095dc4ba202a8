"""Links with certificates: who is let in, who is told what, and what a broker without one gets."""

from __future__ import annotations

import logging
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from holdfast.certificates import Authority, Issued
from holdfast.chaos.ports import free_ports
from holdfast.cluster.ports import PeerConnected, PeerDisconnected, PeerRefused
from holdfast.rpc.peer.framing import encode_frame
from holdfast.rpc.peer.handshake import PROTOCOL_VERSION
from holdfast.rpc.peer.tcp import HANDSHAKE_SECONDS, MAX_PENDING
from holdfast.rpc.peer.tls import FIRST_BYTE, BrokerTls
from holdfast.v1 import errors_pb2, peer_pb2

from .conftest import settings_of
from .nodes import Issue, Node, pump
from .raw_connections import client_hello, stranger


class Unchecked:
    """Files that a broker would not start with, but may come to have while it runs."""

    def __init__(self, ca: bytes) -> None:
        self.ca = ca

    def current(self) -> None:
        return None


@pytest.fixture
def start() -> Iterator[Callable[..., Node]]:
    """Starts nodes that know each other; those that are gone may be started again."""
    ports = dict(zip("abc", free_ports(3), strict=True))
    with ExitStack() as closing:

        def make(name: str, tls: BrokerTls | None) -> Node:
            node = Node(name, ports, tls=tls)
            closing.callback(node.transport.close)
            return node

        yield make


def warnings_of(caplog: pytest.LogCaptureFixture) -> list[str]:
    return sorted({r.getMessage() for r in caplog.records if r.levelno >= logging.WARNING})


def names_seen(node: Node, peer: str) -> frozenset[str] | None:
    link = node.transport._peers.known[peer].link
    assert link is not None
    return link.names


def self_signed(own: Authority, name: str) -> Issued:
    alone = Authority.create(name)
    return Issued(alone.cert, alone.key, own.cert)


def unchecked(folder: Path, issued: Issued, **more: Any) -> BrokerTls:
    issued.write(folder)
    return BrokerTls(Unchecked(issued.ca), settings_of(folder, **more))  # type: ignore[arg-type]


def only(tmp_path: Path, name: str, authority: Authority) -> BrokerTls:
    """The certificate of a broker that refuses plain text."""
    return unchecked(tmp_path / f"only-{name}", authority.issue_broker(name), only=True)


@pytest.mark.parametrize("encrypted", ["a", "b"])
def test_a_broker_without_a_certificate_is_linked_with_until_it_has_one(
    start: Callable[..., Node], issue: Issue, caplog: pytest.LogCaptureFixture, encrypted: str
) -> None:
    caplog.set_level(logging.INFO)
    other = "b" if encrypted == "a" else "a"
    first, second = start(encrypted, issue(encrypted)), start(other, None)
    pump([first, second], lambda: bool(first.seen and second.seen), seconds=20)
    assert names_seen(first, other) is None
    assert f"link to {other} made, in plain text" in caplog.messages
    second.transport.close()
    pump([first], lambda: PeerDisconnected(other, refused=True) in first.seen)
    again = start(other, issue(other))
    pump([first, again], lambda: len(first.seen) == 3 and bool(again.seen), seconds=20)
    assert other in (names_seen(first, other) or ())
    assert warnings_of(caplog) == []


def test_renewed_files_count_from_the_next_connection_on(
    start: Callable[..., Node], issue: Issue, authority: Authority, tmp_path: Path
) -> None:
    a, b = start("a", issue("a")), start("b", issue("b"))
    pump([a, b], lambda: bool(a.seen and b.seen), seconds=20)
    assert "renewed.test" not in (names_seen(a, "b") or ())
    authority.issue_broker("b", ["renewed.test"]).replace(tmp_path / "b")
    a.transport.close()
    pump([b], lambda: len(b.seen) == 2)
    a = start("a", issue("a"))
    pump([a, b], lambda: bool(a.seen) and len(b.seen) == 3, seconds=20)
    assert "renewed.test" in (names_seen(a, "b") or ())


NOW = datetime.now(UTC)
DAY = timedelta(days=1)


@pytest.mark.parametrize("bad", ["a", "b"])
@pytest.mark.parametrize(
    ("make", "fault"),
    [
        (lambda own, name: own.issue_broker(name, begins=NOW - 2 * DAY, ends=NOW - DAY), "it has expired"),
        (lambda own, name: own.issue_broker(name, begins=NOW + DAY, ends=NOW + 2 * DAY), "not valid yet"),
        (lambda own, name: Authority.create().issue_broker(name), "none of the authorities in tls.ca"),
        (self_signed, "none of the authorities in tls.ca"),
        (lambda own, name: own.issue_broker("c"), "the certificate of {bad} is for c, "),
        (lambda own, name: own.issue_client(name), "serverAuth"),
    ],
    ids=["expired", "future", "foreign", "self-signed", "of another broker", "of a client"],
)
def test_a_bad_certificate_is_refused_and_both_sides_say_so_once(
    start: Callable[..., Node],
    issue: Issue,
    authority: Authority,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    make: Callable[[Authority, str], Issued],
    fault: str,
    bad: str,
) -> None:
    good = "b" if bad == "a" else "a"
    nodes = [start(good, issue(good)), start(bad, unchecked(tmp_path / "bad", make(authority, bad)))]
    for _ in range(4):
        pump(nodes, lambda: any(node.transport._pending for node in nodes), seconds=20)
        pump(nodes, lambda: not any(node.transport._pending for node in nodes), seconds=20)
        for node in nodes:
            node.clock.skipped += 10
    assert not [e for node in nodes for e in node.seen if isinstance(e, PeerConnected)]
    assert any(fault.format(bad=bad) in line for line in warnings_of(caplog)), warnings_of(caplog)
    said = [r.getMessage() for r in caplog.records if r.levelno >= logging.WARNING]
    assert len(said) == len(set(said))
    assert len(said) <= 4


def test_an_unfinished_handshake_is_closed(start: Callable[..., Node], issue: Issue, tmp_path: Path) -> None:
    b = start("b", issue("b"))
    with ExitStack() as closing:

        def call(said: bytes) -> socket.socket:
            return closing.enter_context(stranger(b.transport.address, said))

        begun = [call(said) for said in (b"", FIRST_BYTE, client_hello()[:100], client_hello())]
        pump([b], lambda: len(b.transport._pending) == len(begun), seconds=20)
        b.clock.skipped += HANDSHAKE_SECONDS
        pump([b], lambda: not b.transport._pending, seconds=20)
        for sock in begun:
            sock.settimeout(20)
            with suppress(ConnectionError):
                while sock.recv(1 << 16):
                    pass
        for _ in range(MAX_PENDING + 10):
            call(client_hello())
            pump([b], lambda: True)
            assert len(b.transport._pending) <= MAX_PENDING
        a = start("a", issue("a"))
        pump([a, b], lambda: bool(a.seen and b.seen), seconds=20)


def test_tls_only_refuses_a_plain_broker_with_the_reason(
    start: Callable[..., Node], authority: Authority, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    a, b = start("a", None), start("b", only(tmp_path, "b", authority))
    pump([a, b], lambda: bool(a.seen), seconds=20)
    [event] = a.seen
    assert isinstance(event, PeerRefused)
    assert "give a tls.cert, tls.key and tls.ca" in event.message
    assert b.seen == []
    assert any(line.startswith("b refuses a link: it is in plain text") for line in warnings_of(caplog))


def test_a_broker_that_refuses_plain_text_says_whom_it_cannot_call(
    start: Callable[..., Node], authority: Authority, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    a, b = start("a", only(tmp_path, "a", authority)), start("b", None)
    pump([a, b], lambda: "b does not speak TLS" in caplog.text, seconds=20)
    assert a.seen == b.seen == []


def test_a_removal_notice_from_an_unauthenticated_peer_is_ignored(
    start: Callable[..., Node], authority: Authority, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The engine would end the broker."""
    b = start("b", only(tmp_path, "b", authority))
    hello = peer_pb2.Hello(protocol_version=PROTOCOL_VERSION, cluster_id="c1", node_id="a")
    hello.refusal.CopyFrom(errors_pb2.Error(reason="REMOVED", message="go away"))
    with stranger(b.transport.address, encode_frame(peer_pb2.PeerFrame(hello=hello))):
        pump([b], lambda: "go away" in caplog.text)
    assert b.seen == []


@pytest.mark.parametrize("end", ["expired", "distrusted"])
def test_a_link_ends_when_its_certificate_no_longer_counts(start, authority, tmp_path, caplog, end):
    caplog.set_level(logging.INFO)
    old = Authority.create("old")
    both = authority.cert + old.cert
    own, other = authority.issue_broker("a"), old.issue_broker("b", ends=NOW + DAY)
    tls = unchecked(tmp_path / "a", Issued(own.cert, own.key, both))
    a, b = start("a", tls), start("b", unchecked(tmp_path / "b", Issued(other.cert, other.key, both)))
    pump([a, b], lambda: bool(a.seen and b.seen), seconds=20)
    a.clock.skipped += 2
    assert PeerDisconnected("b", refused=False) not in a.transport.poll(0)
    if end == "expired":
        a.clock.wall_us = lambda: int((NOW + 2 * DAY).timestamp() * 1e6)
    else:
        tls._certificates.ca = authority.cert
    a.clock.skipped += 1
    assert PeerDisconnected("b", refused=False) in a.transport.poll(0)
    assert "link to b lost: its certificate is no longer valid" in caplog.text

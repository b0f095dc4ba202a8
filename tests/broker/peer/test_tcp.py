"""The peer transport on real loopback sockets."""

import errno
import logging
import random
import selectors
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from holdfast.chaos.ports import free_ports
from holdfast.cluster.ports import PeerConnected, PeerDisconnected, PeerMessage
from holdfast.errors import PortInUseError
from holdfast.rpc.peer.breaks import Breaks
from holdfast.rpc.peer.framing import encode_frame
from holdfast.rpc.peer.tcp import MAX_PENDING
from holdfast.v1 import peer_pb2

from .nodes import Node, message, pump, time_out
from .raw_connections import stranger

pytestmark = pytest.mark.usefixtures("links")


@pytest.fixture
def pair() -> Iterator[tuple[Node, Node]]:
    ports = dict(zip("ab", free_ports(2), strict=True))
    a, b = Node("a", ports), Node("b", ports)
    pump([a, b], lambda: bool(a.seen and b.seen))
    yield a, b
    a.transport.close()
    b.transport.close()


def test_both_sides_learn_of_the_link_and_frames_keep_their_order(pair: tuple[Node, Node]) -> None:
    a, b = pair
    assert a.seen == [PeerConnected("b", "client-of-b")]
    assert b.seen == [PeerConnected("a", "client-of-a")]
    for i in range(200):
        assert a.transport.send("b", message(b"%d" % i))
    assert b.transport.send("a", message(b"x" * 3_000_000))
    pump([a, b], lambda: len(b.seen) == 201 and len(a.seen) == 2)
    texts = [e.frame.forward_request.op for e in b.seen if isinstance(e, PeerMessage)]
    assert texts == [b"%d" % i for i in range(200)]
    assert isinstance(a.seen[1], PeerMessage)
    assert len(a.seen[1].frame.forward_request.op) == 3_000_000
    assert a.transport.backlog("b") == b.transport.backlog("a") == 0


def test_frames_arrive_whatever_their_size(pair: tuple[Node, Node]) -> None:
    """TLS cuts them into records of 16 KiB; none may be left lying when the socket is silent."""
    a, b = pair
    sizes = [n * (1 << 14) + more for n in (1, 2, 16, 64) for more in range(-60, 20, 4)]
    for count, size in enumerate(sizes, 2):
        assert a.transport.send("b", message(b"x" * size))
        pump([a, b], lambda count=count: len(b.seen) == count)  # type: ignore[misc]
    seen = [len(e.frame.forward_request.op) for e in b.seen if isinstance(e, PeerMessage)]
    assert seen == sizes


def test_a_dead_peer_is_reported_as_gone_and_redialled(pair: tuple[Node, Node]) -> None:
    a, b = pair
    port = b.transport.address
    assert port is not None
    b.transport.close()
    pump([a], lambda: len(a.seen) == 2)
    assert a.seen[1] == PeerDisconnected("b", refused=True)
    assert a.transport.send("b", message(b"lost")) is False
    own = a.transport.address
    assert own is not None
    again = Node("b", {"a": own[1], "b": port[1]})
    pump([a, again], lambda: len(a.seen) == 3 and len(again.seen) == 1)
    again.transport.close()


def test_backlog_is_bounded_and_overflow_is_dropped() -> None:
    ports = dict(zip("ab", free_ports(2), strict=True))
    a, b = Node("a", ports, max_backlog_bytes=1 << 20), Node("b", ports)
    pump([a, b], lambda: bool(a.seen and b.seen))
    sent = [a.transport.send("b", message(b"x" * 500_000)) for _ in range(60)]
    assert not all(sent)
    assert a.transport.backlog("b") <= (1 << 20) + 500_100
    pump([a, b], lambda: len(b.seen) == 1 + sum(sent))
    a.transport.close()
    b.transport.close()


def test_a_wake_amid_the_draining_of_another_loses_none(pair: tuple[Node, Node]) -> None:
    """Its byte was drained while the flag said that one was there: no wake ended a poll ever after."""
    transport = pair[0].transport

    class Draining:
        def __init__(self, stock: socket.socket) -> None:
            self._stock = stock

        def recv(self, size: int) -> bytes:
            transport.wake()
            return self._stock.recv(size)

    stock = transport._wake_read
    transport.wake()
    transport._wake_read = Draining(stock)  # type: ignore[assignment]
    transport._drain_wakeups()
    transport._wake_read = stock
    transport.wake()
    began = time.monotonic()
    transport.poll(30.0)
    assert time.monotonic() - began < 10


def test_wake_ends_a_poll(pair: tuple[Node, Node]) -> None:
    a, _ = pair
    a.transport.wake()
    a.transport.wake()
    started = time.monotonic()
    assert list(a.transport.poll(30.0)) == []
    assert time.monotonic() - started < 10


@pytest.mark.parametrize(
    "hello",
    [
        peer_pb2.Hello(protocol_version=1, cluster_id="other", node_id="a"),
        peer_pb2.Hello(protocol_version=1, cluster_id="c1", node_id="stranger"),
        peer_pb2.Hello(protocol_version=9, cluster_id="c1", node_id="a"),
        peer_pb2.Hello(protocol_version=1, cluster_id="c1", node_id="b"),
    ],
)
def test_foreign_brokers_are_refused_and_the_link_goes_on(
    pair: tuple[Node, Node], hello: peer_pb2.Hello
) -> None:
    a, b = pair
    with stranger(b.transport.address, encode_frame(peer_pb2.PeerFrame(hello=hello))) as sock:
        sock.setblocking(False)
        closed: list[bytes] = []

        def ended() -> bool:
            try:
                closed.append(sock.recv(10))
            except BlockingIOError:
                return False
            except ConnectionResetError:
                closed.append(b"")
            return True

        pump([a, b], ended)
        assert closed == [b""]
    a.transport.send("b", message(b"still here"))
    pump([a, b], lambda: len(b.seen) == 2)
    assert isinstance(b.seen[1], PeerMessage)


def test_random_bytes_on_the_peer_port_harm_nobody(pair: tuple[Node, Node]) -> None:
    a, b = pair
    rng = random.Random(2013)
    for size in (1, 7, 8, 64, 5000):
        for _ in range(10):
            stranger(b.transport.address, rng.randbytes(size)).close()
            pump([a, b], lambda: True)
    a.transport.send("b", message(b"still here"))
    pump([a, b], lambda: any(isinstance(e, PeerMessage) for e in b.seen))
    assert [e for e in b.seen if isinstance(e, PeerDisconnected)] == []


def test_strangers_that_say_nothing_keep_no_broker_out() -> None:
    ports = dict(zip("ab", free_ports(2), strict=True))
    b = Node("b", ports)
    with ExitStack() as closing:
        for _ in range(MAX_PENDING + 10):
            closing.enter_context(stranger(b.transport.address, b""))
            pump([b], lambda: True)
        a = Node("a", ports)
        closing.callback(a.transport.close)
        closing.callback(b.transport.close)
        pump([a, b], lambda: bool(a.seen and b.seen))
        assert len(b.transport._pending) < MAX_PENDING


def test_a_taken_port_is_a_clear_error(pair: tuple[Node, Node]) -> None:
    a, _ = pair
    own = a.transport.address
    assert own is not None
    with pytest.raises(PortInUseError, match=str(own[1])):
        Node("b", {"a": 1, "b": own[1]})


class Short:
    """A listener of a process that has no file descriptor left, at first."""

    def __init__(self, stock: socket.socket) -> None:
        self._stock = stock
        self.refused = 0

    def accept(self) -> tuple[socket.socket, object]:
        if self.refused < 2:
            self.refused += 1
            raise OSError(errno.EMFILE, "Too many open files")
        return self._stock.accept()

    def __getattr__(self, name: str) -> object:
        return getattr(self._stock, name)


def test_a_peer_is_let_in_once_there_is_a_descriptor_for_it(caplog: pytest.LogCaptureFixture) -> None:
    ports = dict(zip("ab", free_ports(2), strict=True))
    b = Node("b", ports)
    transport = b.transport
    short = Short(transport._listener)  # type: ignore[arg-type]
    transport._selector.unregister(short._stock)
    transport._listener = short  # type: ignore[assignment]
    transport._selector.register(short, selectors.EVENT_READ, short)  # type: ignore[arg-type]
    a = Node("a", ports)
    pump([a, b], lambda: bool(a.seen and b.seen), seconds=20)
    assert short.refused == 2
    assert b.seen == [PeerConnected("a", "client-of-a")]
    assert [r.message for r in caplog.records if r.levelno >= logging.WARNING] == [
        "no new links to other brokers for now: Too many open files; "
        "check the limit of open files (ulimit -n)"
    ]
    a.transport.close()
    transport.close()


def test_a_peer_is_dialled_again_when_there_was_no_descriptor(monkeypatch: pytest.MonkeyPatch) -> None:
    ports = dict(zip("ab", free_ports(2), strict=True))
    a, b = Node("a", ports), Node("b", ports)
    stock, refused = socket.socket, []

    def none_left(*arguments: int) -> socket.socket:
        refused.append(arguments)
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr("holdfast.rpc.peer.sockets.socket.socket", none_left)
    pump([a], lambda: len(refused) == 2)
    monkeypatch.setattr("holdfast.rpc.peer.sockets.socket.socket", stock)
    pump([a, b], lambda: bool(a.seen and b.seen))
    a.transport.close()
    b.transport.close()


def test_brokers_find_each_other_when_a_name_has_an_ipv6_address_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def getaddrinfo(host: str, port: int, **_: object) -> list[object]:
        return [
            (socket.AF_INET6, socket.SOCK_STREAM, 6, "", ("::1", port, 0, 0)),
            (socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", port)),  # where they listen
        ]

    monkeypatch.setattr("holdfast.rpc.peer.resolver.socket.getaddrinfo", getaddrinfo)
    ports = dict(zip("ab", free_ports(2), strict=True))
    a, b = Node("a", ports, host="broker.test"), Node("b", ports)
    pump([a, b], lambda: bool(a.seen and b.seen), seconds=20)
    a.transport.close()
    b.transport.close()


def test_brokers_that_have_all_moved_find_each_other_by_their_settings() -> None:
    ports = free_ports(4)
    present = dict(zip("ab", ports[:2], strict=True))
    a, b = Node("a", present), Node("b", present)
    # As the log has it, which was written before.
    a.transport.set_peers({"b": f"127.0.0.1:{ports[2]}"})
    b.transport.set_peers({"a": f"127.0.0.1:{ports[3]}"})
    pump([a, b], lambda: bool(a.seen and b.seen), seconds=20)
    a.transport.close()
    b.transport.close()


def test_links_name_their_peer_and_do_not_fill_the_log(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    ports = dict(zip("ab", free_ports(2), strict=True))
    b = Node("b", ports)
    for _ in range(7):
        a = Node("a", ports)
        pump([a, b], lambda: bool(b.seen) and isinstance(b.seen[-1], PeerConnected))
        a.transport.close()
        pump([b], lambda: isinstance(b.seen[-1], PeerDisconnected))
    b.transport.close()
    lines = [entry for entry in caplog.records if vars(entry).get("peer") == "a"]
    assert [entry.getMessage().partition(":")[0] for entry in lines[:4]] == [
        "link to a made",
        "link to a lost",
    ] * 2
    assert len(lines) == 10
    assert (
        lines[-1].getMessage().endswith("; the link is unstable, so its changes are not logged for a minute")
    )


def test_links_that_keep_timing_out_after_good_handshakes_suggest_the_mtu(pair, caplog) -> None:
    a, b = pair
    for expected in [], ["b"], ["b"]:
        a.seen.clear()
        time_out(a.transport, "b")
        b.transport.send("a", message(b"x"))
        pump([a, b], lambda: any(isinstance(event, PeerConnected) for event in a.seen))
        assert a.transport.timing_out() == expected
        a.clock.skipped += 4
    [warning] = [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
    assert warning.startswith("links to b keep timing out")
    assert "MTU" in warning
    a.clock.skipped += 300
    assert a.transport.timing_out() == b.transport.timing_out() == []


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts the repeats of a packet")
@pytest.mark.parametrize("repeats", [0, 4])
def test_a_link_that_ends_without_an_errno_has_timed_out_if_it_was_repeating(pair, repeats, monkeypatch):
    a, b = pair
    link, getsockopt = a.transport._peers.known["b"].link, socket.socket.getsockopt

    def with_repeats(sock, level, option, *size):
        found = getsockopt(sock, level, option, *size)
        return found[:2] + bytes([found[2] + repeats]) if size else found

    monkeypatch.setattr(socket.socket, "getsockopt", with_repeats)
    b.transport.close()
    pump([a], lambda: link.closed)
    assert link.has_timed_out == bool(repeats)


@pytest.mark.parametrize(
    ("lost_at", "pause", "has_timed_out"),
    [((0, 60), 20, True), ((0, 0.5), 0.1, True), ((0, 60), 0.1, False), ((0, 400), 0.1, True)],
    ids=["two outages", "one short outage", "no timeout", "rare timeouts"],
)
def test_other_breaks_of_links_do_not_suggest_the_mtu(lost_at, pause, has_timed_out, caplog) -> None:
    breaks = Breaks()
    for node_id, now in zip("bc", lost_at, strict=True):
        breaks.lost(node_id, now, has_timed_out=has_timed_out)
        breaks.made(node_id, now + pause)
    assert breaks.timing_out(now + pause) == caplog.messages == []

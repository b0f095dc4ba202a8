"""Links to brokers that come and go, and to those that the engine does not want."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from holdfast.chaos.ports import free_ports
from holdfast.cluster.ports import PeerConnected, PeerDisconnected, PeerMessage, PeerRefused, Refusal
from holdfast.v1 import peer_pb2

from .nodes import Node, SystemClock, message, pump

pytestmark = pytest.mark.usefixtures("links")


class Host:
    """An engine's part in handshakes."""

    def __init__(self, *strangers: str) -> None:
        self._strangers = strangers

    def hello(self) -> peer_pb2.Hello:
        return peer_pb2.Hello(max_level=2, directory=b"d" * 16)

    def refusal(self, hello: peer_pb2.Hello, boot_id: int) -> Refusal | None:
        if hello.node_id in self._strangers:
            return Refusal("REMOVED", f"{hello.node_id} was removed")
        return None


@pytest.fixture
def closing() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def node(closing: ExitStack, name: str, port: int, host: Host) -> Node:
    """A broker that knows nobody yet."""
    found = Node(name, {name: port})
    found.transport.attach(host)
    closing.callback(found.transport.close)
    return found


@pytest.mark.parametrize("knows", ["a", "b"])
def test_a_link_needs_only_one_broker_to_know_the_others_address(closing: ExitStack, knows: str) -> None:
    ports = dict(zip("ab", free_ports(2), strict=True))
    nodes = {name: node(closing, name, port, Host()) for name, port in ports.items()}
    other = "b" if knows == "a" else "a"
    nodes[knows].transport.set_peers({other: f"127.0.0.1:{ports[other]}"})
    a, b = nodes["a"], nodes["b"]
    pump([a, b], lambda: bool(a.seen and b.seen), seconds=20)
    found = a.seen[0]
    assert isinstance(found, PeerConnected)
    assert (found.node_id, found.hello.max_level, found.hello.directory) == ("b", 2, b"d" * 16)
    a.transport.send("b", message(b"hello"))
    pump([a, b], lambda: len(b.seen) == 2)


@pytest.mark.parametrize("lead", range(6))
@pytest.mark.parametrize("first", ["a", "b"])
def test_two_that_dial_each_other_agree_on_a_link(closing: ExitStack, first: str, lead: int) -> None:
    ports = dict(zip("ab", free_ports(2), strict=True))
    nodes = {name: node(closing, name, port, Host()) for name, port in ports.items()}
    for name, other in ("ab", "ba"):
        nodes[name].transport.set_peers({other: f"127.0.0.1:{ports[other]}"})
        nodes[name].clock.skipped += 10  # b would wait to be called
    for _ in range(lead):
        nodes[first].seen += nodes[first].transport.poll(0.005)
    both = list(nodes.values())
    pump(both, lambda: all(each.seen for each in both), seconds=20)
    pump(both, lambda: not any(each.transport._pending for each in both), seconds=20)
    for sender, receiver in (("a", "b"), ("b", "a")):
        assert nodes[sender].transport.send(receiver, message(b"hello"))
        pump(both, lambda receiver=receiver: len(nodes[receiver].seen) > 1)  # type: ignore[misc]
    for each in both:
        assert [type(event) for event in each.seen] == [PeerConnected, PeerMessage]


def test_a_refused_broker_learns_the_reason(closing: ExitStack, caplog: pytest.LogCaptureFixture) -> None:
    ports = dict(zip("ab", free_ports(2), strict=True))
    a = node(closing, "a", ports["a"], Host())
    b = node(closing, "b", ports["b"], Host("a"))
    a.transport.set_peers({"b": f"127.0.0.1:{ports['b']}"})
    pump([a, b], lambda: bool(a.seen), seconds=20)
    assert a.seen == [PeerRefused("b", "REMOVED", "a was removed")]
    assert b.seen == []
    assert "b refuses a link: a was removed" in caplog.text


def test_a_member_that_moved_is_found_at_its_new_address(closing: ExitStack) -> None:
    ports = dict(zip("abc", free_ports(3), strict=True))
    a = node(closing, "a", ports["a"], Host())
    a.transport.set_peers({"b": f"127.0.0.1:{ports['c']}"})  # nobody is there
    b = node(closing, "b", ports["b"], Host())
    a.transport.set_peers({"b": f"127.0.0.1:{ports['b']}"})
    pump([a, b], lambda: bool(a.seen and b.seen), seconds=20)


def test_a_stranger_without_a_link_is_forgotten(closing: ExitStack) -> None:
    ports = dict(zip("ab", free_ports(2), strict=True))
    a = node(closing, "a", ports["a"], Host())
    b = node(closing, "b", ports["b"], Host())
    a.transport.set_peers({"b": f"127.0.0.1:{ports['b']}"})
    pump([a, b], lambda: bool(a.seen and b.seen), seconds=20)
    a.transport.close()
    pump([b], lambda: PeerDisconnected("a", refused=True) in b.seen, seconds=20)
    assert not b.transport.send("a", message(b"nobody"))
    assert "a" not in b.transport._peers.known


def test_a_single_broker_opens_its_port_with_the_first_peer(closing: ExitStack) -> None:
    from holdfast.rpc.peer.tcp import TcpTransport

    ports = free_ports(2)
    transport = TcpTransport(
        node_id="a",
        cluster_id="c1",
        boot_id=1,
        listen=("127.0.0.1", ports[0]),
        peers={},
        client_address="",
        alone=True,
        clock=SystemClock(),
    )
    closing.callback(transport.close)
    transport.start()
    assert transport.address is None
    transport.set_peers({"b": f"127.0.0.1:{ports[1]}"})
    assert transport.address == ("127.0.0.1", ports[0])

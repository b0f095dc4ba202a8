"""Exchanges the greetings of two brokers, and decides whether they stay connected.

The transport knows names, addresses and the version of the protocol; whether this node wants the link is for
its engine to say (``cluster.ports.Greeter``). A broker that the engine refuses is told why, so that its own
log says it; strangers are told nothing.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from dataclasses import dataclass

from holdfast.cluster.ports import Greeter, Refusal
from holdfast.rpc.peer.framing import encode_frame
from holdfast.rpc.peer.tls import BrokerTls
from holdfast.v1 import errors_pb2, peer_pb2

logger = logging.getLogger(__name__)

#: All brokers of a cluster use this version of the peer protocol. Releases differ by feature level instead.
PROTOCOL_VERSION = 2
#: This refusal means that the other side does not behave like a broker of this cluster.
FOREIGN = "FOREIGN"
#: This refusal means that the link is in plain text, or that the peer's certificate does not match its
#: claimed id.
UNPROVEN = "UNPROVEN"


@dataclass(slots=True)
class Handshake:
    """Carries out one node's side of all its handshakes.

    Attributes:
        client_address, peer_address: where clients and brokers reach this node.
        peers: whom to link with as long as there is no ``greeter``, the engine.
        tls: this node's certificate; with None, the node asks no peer for a proof.
    """

    node_id: str
    cluster_id: str
    boot_id: int
    client_address: str
    peer_address: str = ""
    peers: Collection[str] = ()
    greeter: Greeter | None = None
    tls: BrokerTls | None = None

    def hello(self, refusal: Refusal | None = None) -> bytes:
        """Return the first frame of a link. With a ``refusal``, it is also the last frame."""
        # A peer that has not proved to be a broker of this cluster learns nothing about this broker's data.
        is_short = self.greeter is None or (refusal is not None and refusal.reason == UNPROVEN)
        hello = peer_pb2.Hello() if is_short or self.greeter is None else self.greeter.hello()
        hello.protocol_version = PROTOCOL_VERSION
        hello.cluster_id = self.cluster_id
        hello.node_id = self.node_id
        hello.client_address = self.client_address
        hello.peer_address = self.peer_address
        hello.tls = self.tls is not None
        if refusal is not None:
            hello.refusal.CopyFrom(errors_pb2.Error(reason=refusal.reason, message=refusal.message))
        return encode_frame(peer_pb2.PeerFrame(boot_id=self.boot_id, hello=hello))

    def judge(
        self, frame: peer_pb2.PeerFrame, dialled: str | None, names: frozenset[str] | None
    ) -> Refusal | None:
        """Return the reason for ending the link after the peer's first frame, or None to keep the link.

        Args:
            dialled: the node that was called, or None if the other side called.
            names: the brokers that the other side's certificate names, or None for a link in plain text.
        """
        if frame.WhichOneof("body") != "hello":
            return Refusal(FOREIGN, "the first frame is not Hello")
        hello = frame.hello
        if hello.protocol_version != PROTOCOL_VERSION:
            return Refusal(
                FOREIGN, f"peer protocol {hello.protocol_version}; this broker speaks {PROTOCOL_VERSION}"
            )
        if hello.cluster_id != self.cluster_id:
            return Refusal(
                FOREIGN, f"broker of cluster {hello.cluster_id!r}; this one is of {self.cluster_id!r}"
            )
        if hello.node_id == self.node_id:
            return Refusal(FOREIGN, f"both brokers are called {self.node_id!r}")
        if dialled is not None and dialled != hello.node_id:
            return Refusal(FOREIGN, f"dialled {dialled!r}, reached {hello.node_id!r}")
        unproven = self.judge_proof(hello.node_id, names, has_tls=hello.tls)
        if unproven is not None:
            return unproven
        if self.greeter is not None:
            return self.greeter.refusal(hello, frame.boot_id)
        known = dialled is not None or hello.node_id in self.peers
        return None if known else Refusal(FOREIGN, f"node {hello.node_id!r} is not a member of this cluster")

    def is_proven(self, node_id: str, names: frozenset[str] | None) -> bool:
        """Tell whether the other side has proved its node id, as far as this broker demands a proof."""
        if self.tls is None:
            return True
        return not self.tls.only if names is None else self.tls.name_of(node_id) in names

    def judge_proof(self, node_id: str, names: frozenset[str] | None, *, has_tls: bool) -> Refusal | None:
        """Return the reason for doubting that the other side is this broker, or None if there is none.

        Args:
            names: as for ``judge``.
            has_tls: the other side says that it has a certificate.
        """
        if self.tls is None:
            return None
        if names is None:
            if has_tls:
                # The peer fell back to plain text because this broker hung up while it restarted. After this
                # refusal, the peer tries again with TLS.
                return Refusal(FOREIGN, "both brokers have a certificate, and the link is in plain text")
            if not self.tls.only:
                return None
            return Refusal(
                UNPROVEN,
                f"it is in plain text, and tls.only is on at {self.node_id}: "
                f"give {node_id} tls.cert, tls.key and tls.ca",
            )
        if self.tls.name_of(node_id) in names:
            return None
        found = f"for {', '.join(sorted(names))}" if names else "a client's, without serverAuth"
        return Refusal(
            UNPROVEN,
            f"the certificate of {node_id} is {found}; "
            f"{self.node_id} asks for the name {self.tls.name_of(node_id)} (tls.broker_name)",
        )

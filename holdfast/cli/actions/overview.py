"""Asks every broker of a cluster, at the same time, and puts the answers side by side."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any, Literal, cast

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc

from holdfast.client.model.cluster_health import Node, StatusView, view_of
from holdfast.client.options import CHANNEL_OPTIONS, ClientOptions
from holdfast.client.transport.credentials import Credentials
from holdfast.client.transport.failures import from_rpc
from holdfast.client.transport.target import PLAIN, Target
from holdfast.client.transport.trust import TrustCheck, is_about_trust
from holdfast.common.health_checks import READINESS
from holdfast.errors import (
    FailedPreconditionError,
    NoLeaderError,
    PermissionDeniedError,
    UnavailableError,
    UnknownTopicError,
)
from holdfast.v1 import cluster_pb2, cluster_pb2_grpc

_DIGEST_ROUNDS = 5
#: A follower that keeps up with a busy leader still lacks the log entries that are in flight.
_LAG_OF_A_BUSY_FOLLOWER = 10
_NOT_FOUND = "not found"


@dataclass(frozen=True, slots=True)
class Replica:
    """A replica's partition: the log index it was read at, its end, its digests, its last rewrite."""

    applied_index: int
    end_offset: int
    digest: bytes
    rewrite_digest: bytes = b""
    rewritten_at: int = 0

    @property
    def digests(self) -> str:
        """Return the digest of the appends, and behind a plus sign that of the rewrites if there were any."""
        return self.digest.hex() + (f"+{self.rewrite_digest.hex()}" if self.rewrite_digest else "")


@dataclass(frozen=True, slots=True)
class DigestRow:
    """One partition on each node; ``expected`` is the number of nodes."""

    topic: str
    partition: int
    replicas: dict[str, Replica]
    expected: int

    @property
    def verdict(self) -> Literal["equal", "differ", "busy"]:
        """``busy``: it was written to between the answers, so that they cannot be compared."""
        found = self.replicas.values()
        if len(found) == self.expected and len({(r.end_offset, r.digests) for r in found}) == 1:
            return "equal"
        moved = len({r.applied_index for r in found}) > 1 and (
            len({(r.end_offset, r.rewritten_at) for r in found}) > 1 or len(found) < self.expected
        )
        return "busy" if moved else "differ"

    @property
    def end_offset(self) -> int:
        return max(replica.end_offset for replica in self.replicas.values())

    def shown(self) -> str:
        """The digest, or each node's when they are not equal."""
        if self.verdict == "equal":
            return next(iter(self.replicas.values())).digests
        return "  ".join(f"{node}={r.digests}@{r.end_offset}" for node, r in self.replicas.items())


@dataclass(frozen=True, slots=True)
class DigestView:
    """The replicas that were compared."""

    nodes: list[str]
    rows: list[DigestRow]

    @property
    def verdict(self) -> Literal["equal", "differ", "busy"]:
        """The worst of the rows'."""
        found = {row.verdict for row in self.rows}
        return "differ" if "differ" in found else "busy" if "busy" in found else "equal"

    def as_dict(self) -> dict[str, Any]:
        partitions = [
            {
                "topic": row.topic,
                "partition": row.partition,
                "end_offset": row.end_offset,
                "verdict": row.verdict,
                "digests": {node: replica.digests for node, replica in row.replicas.items()},
            }
            for row in self.rows
        ]
        return {"verdict": self.verdict, "nodes": self.nodes, "partitions": partitions}


def gather_status(endpoints: list[str], timeout: float, target: Target = PLAIN) -> StatusView:
    """Ask the brokers at ``endpoints``, and those they name as members, within about ``timeout`` seconds.

    Args:
        target: says how to trust brokers, and what to show them.

    Raises:
        UnavailableError: none of the endpoints answered.
    """
    nodes: dict[str, Node] = {}
    credentials = Credentials(ClientOptions(**target.security))
    answers = _ask_all(endpoints, _get_status, timeout, credentials)
    for address, answer in answers.items():
        if isinstance(answer, cluster_pb2.ClusterStatus):
            nodes[answer.node_id] = Node(answer.node_id, address, answer)
    if not nodes:
        problems = "; ".join(f"{address}: {problem}" for address, problem in answers.items())
        raise UnavailableError(
            f"no broker answers ({problems}); start one with `holdfast serve` or `holdfast up`, or name one "
            "(--endpoint HOST:PORT, or --context NAME)"
        )
    members = {member.node_id: member for node in list(nodes.values()) for member in node.members}
    missing = {m.client_address: m.node_id for m in members.values() if m.node_id not in nodes}
    for address, answer in _ask_all(missing, _get_status, timeout, credentials).items():
        node_id = missing[address]
        if isinstance(answer, cluster_pb2.ClusterStatus) and answer.node_id == node_id:
            nodes[node_id] = Node(node_id, address, answer)
        else:
            nodes[node_id] = Node(node_id, address, problem=str(answer))
    return view_of(nodes)


def gather_unready(view: StatusView, timeout: float, target: Target = PLAIN) -> dict[str, str]:
    """Return the brokers of a view that are not ready, each with the reason."""

    def ask(channel: grpc.Channel, options: Mapping[str, Any]) -> Any:
        request = health_pb2.HealthCheckRequest(service=READINESS)
        return health_pb2_grpc.HealthStub(channel).Check.future(request, **options)

    credentials = Credentials(ClientOptions(**target.security))
    voting = [node for node in view.nodes if node.role in ("leader", "follower")]
    answers = _ask_all([node.address for node in voting], ask, timeout, credentials)
    unready = {node.node_id: f"is {node.role}" for node in view.nodes if node not in voting}
    for node in voting:
        assert node.status is not None
        answer = answers[node.address]
        if view.leader is None or not node.status.leader_id:
            unready[node.node_id] = "has no leader"
        elif answer == _NOT_FOUND:
            # A broker before release 0.4 has no such check. Its leader knows how far it has come.
            if node.lag is None or node.lag > _LAG_OF_A_BUSY_FOLLOWER:
                unready[node.node_id] = "has not caught up"
        elif isinstance(answer, str):
            unready[node.node_id] = "is unreachable"
        elif answer.status != health_pb2.HealthCheckResponse.SERVING:
            unready[node.node_id] = "does not vote or has not caught up"
    return dict(sorted(unready.items()))


def gather_digests(endpoints: list[str], topic: str, timeout: float, target: Target = PLAIN) -> DigestView:
    """The digests of all brokers, once each has applied what any of them has committed.

    A partition that is being written to is asked for again, a few times.

    Raises:
        UnavailableError: a broker of the cluster could not be asked.
        FailedPreconditionError: a broker has another history.
        UnknownTopicError: no such topic.
    """
    for _ in range(_DIGEST_ROUNDS):
        view = _compare(endpoints, topic, timeout, target)
        if view.verdict != "busy":
            break
    return view


def _compare(endpoints: list[str], topic: str, timeout: float, target: Target) -> DigestView:
    nodes = gather_status(endpoints, timeout, target).nodes
    if foreign := [node.node_id for node in nodes if node.foreign]:
        raise FailedPreconditionError(
            f"the replicas cannot be compared: the leader has another history than {', '.join(foreign)}; "
            "see `holdfast cluster status`"
        )
    index = max(node.status.commit_index for node in nodes if node.status is not None)
    request = cluster_pb2.GetDigestRequest(topic=topic, min_applied_index=index)

    def ask(channel: grpc.Channel, options: Mapping[str, Any]) -> Any:
        return cluster_pb2_grpc.ClusterStub(channel).GetDigest.future(request, timeout=timeout, **options)

    credentials = Credentials(ClientOptions(**target.security))
    answers = _ask_all([node.address for node in nodes if node.status is not None], ask, timeout, credentials)
    rows: dict[tuple[str, int], DigestRow] = {}
    for node in nodes:
        answer = answers.get(node.address, node.problem)
        if isinstance(answer, str):
            if topic and answer == _NOT_FOUND:
                raise UnknownTopicError(f"no topic {topic!r}; see `holdfast topic list`")
            raise UnavailableError(f"cannot compare all replicas: no answer from {node.node_id} ({answer})")
        for part in answer.partitions:
            key = (part.topic, part.partition)
            row = rows.setdefault(key, DigestRow(*key, replicas={}, expected=len(nodes)))
            row.replicas[node.node_id] = Replica(
                answer.applied_index, part.end_offset, part.digest, part.rewrite_digest, part.rewritten_at
            )
    return DigestView([node.node_id for node in nodes], [rows[key] for key in sorted(rows)])


def request_founding(address: str, timeout: float, target: Target = PLAIN) -> str:
    """Ask one broker to found its cluster; return why it has not yet, or an empty text.

    Raises:
        HoldfastError: the broker refuses, and a retry would not change that.
    """
    credentials = Credentials(ClientOptions(**target.security))
    with _channel(address, credentials.channel) as channel:
        stub: Any = cluster_pb2_grpc.ClusterStub(channel)
        try:
            stub.FoundCluster(cluster_pb2.FoundClusterRequest(), timeout=timeout, **credentials.call_options)
        except grpc.RpcError as failure:
            error = from_rpc(cast("grpc.aio.AioRpcError", failure), address)
            if isinstance(error, NoLeaderError):
                # Before a broker refuses a caller, it asks the leader for the newest grants.
                raise PermissionDeniedError(
                    "a cluster that is not founded has no grants and no tokens; use the certificate of an "
                    "identity in the brokers' setting auth.admins"
                ) from None
            if not error.retriable:
                raise error from None
            return error.message
    return ""


def _get_status(channel: grpc.Channel, options: Mapping[str, Any]) -> Any:
    return cluster_pb2_grpc.ClusterStub(channel).GetStatus.future(cluster_pb2.GetStatusRequest(), **options)


def _ask_all(
    addresses: Iterable[str],
    call: Callable[[grpc.Channel, Mapping[str, Any]], Any],
    timeout: float,
    credentials: Credentials,
) -> dict[str, Any]:
    """Each address's answer, or a text that says why there is none."""
    with ExitStack() as stack:
        pending = {}
        for address in addresses:
            channel = stack.enter_context(_channel(address, credentials.channel))
            pending[address] = call(channel, credentials.call_options)
        found: dict[str, Any] = {}
        for address, future in pending.items():
            try:
                found[address] = future.result(timeout=timeout)
            except grpc.FutureTimeoutError:
                future.cancel()
                found[address] = f"no answer within {timeout:g} s"
            except grpc.RpcError as error:
                found[address] = _reason(error, address, credentials)
        return found


def _channel(address: str, credentials: grpc.ChannelCredentials | None) -> grpc.Channel:
    if credentials is None:
        return grpc.insecure_channel(address, options=CHANNEL_OPTIONS)
    return grpc.secure_channel(address, credentials, options=CHANNEL_OPTIONS)


def _reason(error: Any, address: str, credentials: Credentials) -> str:
    if error.code() is grpc.StatusCode.NOT_FOUND:
        return _NOT_FOUND
    details = str(error.details() or "")
    if is_about_trust(details) and (fault := asyncio.run(TrustCheck(address, credentials).fault())):
        return fault
    if "onnection refused" in details or "failed to connect" in details:
        return "connection refused"
    if "resolving" in details or "resolution" in details:
        return "its host name cannot be resolved"
    return details.splitlines()[0][:240] if details else str(error.code().name).lower()

"""A cluster of real broker processes on this machine, to be killed and restarted.

Used by the demo, the benchmarks, the drills and the integration tests. Ends
only processes it started; ports are picked free and kept across restarts.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from types import TracebackType
from typing import Self

import grpc

from holdfast.chaos.broker_process import COMMAND_MODULE, BrokerProcess
from holdfast.chaos.keeper import Keeper
from holdfast.chaos.ports import free_ports
from holdfast.chaos.security import Security
from holdfast.errors import DeadlineExceededError, InternalError
from holdfast.v1 import cluster_pb2

#: For clients in plain text, for brokers, for clients with a token, for clients with a certificate.
_PORTS_OF_BROKER = 4
_STATUS = "/holdfast.v1.Cluster/GetStatus"
_DIGEST = "/holdfast.v1.Cluster/GetDigest"


class LocalCluster:
    """``size`` brokers under ``directory``; a context manager that ends them all.

    They end with this process too, even when it is killed.

    Args:
        secure: brokers refuse plain text and callers without a grant; see ``security``. None:
            inside ``all_secure``.
        module: the module that runs the ``holdfast`` command of each broker.
    """

    def __init__(
        self,
        directory: Path,
        size: int = 3,
        *,
        settings: Mapping[str, str] | None = None,
        cluster_id: str = "local",
        secure: bool | None = None,
        module: str = COMMAND_MODULE,
    ) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._module = module
        shared = Security.shared()
        self.security = shared or Security(directory / "certificates")
        self._secure = shared is not None if secure is None else secure
        self._common = {"HOLDFAST_CLUSTER_ID": cluster_id, **(settings or {})}
        self._keeper = Keeper()
        self._keeping = threading.Lock()
        self._made = 0
        #: The members.
        self.brokers: dict[str, BrokerProcess] = {}
        #: Brokers that the cluster has yet to add.
        self.waiting: dict[str, BrokerProcess] = {}
        for port in free_ports(size, run=_PORTS_OF_BROKER):
            broker = self._make(port)
            self.brokers[broker.node_id] = broker
        if size > 1:
            members = ",".join(
                f"{b.node_id}={b.client_address}/{b.peer_address}" for b in self.brokers.values()
            )
            for broker in self.brokers.values():
                broker.env["HOLDFAST_MEMBERS"] = members

    def _make(self, port: int) -> BrokerProcess:
        self._made += 1
        node_id = f"n{self._made}"
        client, peer = f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"
        env = self._common | {
            "HOLDFAST_NODE_ID": node_id,
            "HOLDFAST_LISTEN": client,
            "HOLDFAST_PEER_LISTEN": peer,
            "HOLDFAST_DATA_DIR": str(self._directory / node_id),
        }
        if self._secure:
            env |= self.security.settings(node_id, only=True)
        return BrokerProcess(node_id, self._directory / node_id, client, peer, env, self._keep, self._module)

    def start_waiting(
        self, timeout: float = 30.0, *, site: str = "", settings: Mapping[str, str] | None = None
    ) -> BrokerProcess:
        """Start one more broker, which waits to be added: by ``holdfast cluster add``, then ``admit``.

        Args:
            site: the broker's site, if it differs from ``HOLDFAST_SITE`` in the cluster's settings.
            settings: further variables of this broker alone.

        Raises:
            DeadlineExceededError: it does not answer within ``timeout`` seconds.
        """
        broker = self._make(*free_ports(1, run=_PORTS_OF_BROKER))
        broker.env.update(settings or {}, HOLDFAST_JOIN="true")
        if site:
            broker.env["HOLDFAST_SITE"] = site
        self.waiting[broker.node_id] = broker
        broker.start()
        self.wait_answering(broker, timeout)
        return broker

    def wait_answering(self, broker: BrokerProcess, timeout: float = 30.0) -> None:
        """Wait until a broker answers, with or without a leader.

        Raises:
            DeadlineExceededError: it does not within ``timeout`` seconds.
        """
        self._until(lambda: self._status_of(broker) is not None, broker, timeout)

    def admit(self, node_id: str) -> None:
        """Count a broker that waited as a member."""
        self.brokers[node_id] = self.waiting.pop(node_id)

    def dismiss(self, node_id: str) -> None:
        """End a broker that has been removed from the cluster, and forget it."""
        self.brokers[node_id].kill()
        del self.brokers[node_id]

    @property
    def endpoints(self) -> list[str]:
        return [broker.endpoint for broker in self.brokers.values()]

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.kill_all()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill_all()

    def start(self, timeout: float = 30.0) -> str:
        """Start what is not running and wait for a leader; its node id."""
        for broker in self.brokers.values():
            broker.start()
        return self.wait_leader(timeout)

    def kill_all(self) -> None:
        try:
            for broker in self._all():
                broker.resume()
                broker.kill()
        finally:
            with self._keeping:
                self._keeper.close()

    def _keep(self) -> None:
        # Drills start and kill several brokers at once, each in a thread.
        with self._keeping:
            self._keeper.keep([broker.pid for broker in self._all() if broker.running])

    def _all(self) -> list[BrokerProcess]:
        return [*self.brokers.values(), *self.waiting.values()]

    def wait_leader(self, timeout: float = 30.0, *, other_than: str | None = None) -> str:
        """The node id that a majority of the running brokers calls its leader.

        Raises:
            DeadlineExceededError: none within ``timeout`` seconds.
            InternalError: no broker runs.
        """
        deadline = time.monotonic() + timeout
        while time.monotonic() < deadline:
            if not any(broker.running for broker in self.brokers.values()):
                raise InternalError("no broker runs that could lead")
            named: dict[str, int] = {}
            for broker in self.brokers.values():
                leader = self._leader_of(broker) if broker.running else None
                if leader and leader != other_than:
                    named[leader] = named.get(leader, 0) + 1
            for leader, count in named.items():
                if count > len(self.brokers) // 2:
                    return leader
            time.sleep(0.02)
        logs = "\n".join(f"--- {b.node_id}\n{b.log_tail()}" for b in self.brokers.values())
        raise DeadlineExceededError(f"no leader within {timeout:.0f} s\n{logs}")

    def wait_serving(self, node_id: str, timeout: float = 30.0) -> None:
        """Wait until one broker answers and knows a leader.

        Raises:
            DeadlineExceededError: it does not within ``timeout`` seconds.
            InternalError: it has ended.
        """
        broker = self.brokers[node_id]
        self._until(lambda: self._leader_of(broker) is not None, broker, timeout)

    @staticmethod
    def _until(holds: Callable[[], bool], broker: BrokerProcess, timeout: float) -> None:
        deadline = time.monotonic() + timeout
        while not holds():
            if not broker.running:
                raise InternalError(f"{broker.node_id} does not run\n{broker.log_tail()}")
            if time.monotonic() > deadline:
                raise DeadlineExceededError(f"{broker.node_id} does not serve\n{broker.log_tail()}")
            time.sleep(0.02)

    def status(self, node_id: str, timeout: float = 2.0) -> cluster_pb2.ClusterStatus:
        """GetStatus of one broker; raises grpc.RpcError."""
        return self._ask_status(self.brokers[node_id], timeout)

    def digest(self, node_id: str, min_applied_index: int, timeout: float = 20.0) -> bytes:
        """All partitions' digests of one broker, once it has applied ``min_applied_index``."""
        with self.channel(self.brokers[node_id]) as channel:
            call = channel.unary_unary(
                _DIGEST,
                request_serializer=cluster_pb2.GetDigestRequest.SerializeToString,
                response_deserializer=cluster_pb2.GetDigestResponse.FromString,
            )
            answer = call(cluster_pb2.GetDigestRequest(min_applied_index=min_applied_index), timeout=timeout)
        return b"".join(p.SerializeToString(deterministic=True) for p in answer.partitions)

    def _leader_of(self, broker: BrokerProcess) -> str | None:
        status = self._status_of(broker)
        return None if status is None else status.leader_id or None

    def _status_of(self, broker: BrokerProcess) -> cluster_pb2.ClusterStatus | None:
        try:
            return self._ask_status(broker, timeout=1.0)
        except grpc.RpcError:
            return None  # not serving yet; the caller's deadline bounds the wait

    def _ask_status(self, broker: BrokerProcess, timeout: float) -> cluster_pb2.ClusterStatus:
        with self.channel(broker) as channel:
            call = channel.unary_unary(
                _STATUS,
                request_serializer=cluster_pb2.GetStatusRequest.SerializeToString,
                response_deserializer=cluster_pb2.ClusterStatus.FromString,
            )
            status: cluster_pb2.ClusterStatus = call(
                cluster_pb2.GetStatusRequest(), timeout=timeout, wait_for_ready=True
            )
            return status

    def channel(self, broker: BrokerProcess) -> grpc.Channel:
        """Open a channel to a broker, as an administrator where it wants to know who calls."""
        if broker.refuses_plain_text:
            return grpc.secure_channel(broker.endpoint, self.security.credentials())
        return grpc.insecure_channel(broker.endpoint)

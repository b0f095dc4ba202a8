"""Asks one broker for its state without a client, for `up` and for the health checks of containers.

``python -m holdfast.cli.probe HOST:PORT [liveness|readiness]`` exits 0 when the broker passes that check;
without a name, when it knows a leader. It runs beside the broker: where the broker's settings close the plain
port, the encrypted one is asked.
"""

from __future__ import annotations

import sys
from pathlib import Path

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc

from holdfast.client.options import CHANNEL_OPTIONS
from holdfast.v1 import cluster_pb2, cluster_pb2_grpc

_PROBE_SECONDS = 3.0


def leader_of(address: str, timeout: float, certificate: Path | None = None) -> str | None:
    """Return the leader that a broker knows, or None if it knows none or does not answer in time.

    Args:
        certificate: folder with the caller's ca.crt, tls.crt and tls.key; None: plain text.
    """
    with _channel(address, certificate) as channel:
        try:
            status = cluster_pb2_grpc.ClusterStub(channel).GetStatus(
                cluster_pb2.GetStatusRequest(), timeout=timeout, wait_for_ready=True
            )
        except grpc.RpcError:
            return None
    return status.leader_id or None


def serving(channel: grpc.Channel, timeout: float = _PROBE_SECONDS, *, check: str = "") -> bool:
    """What the broker's standard health service says; False when it does not answer in time."""
    with channel:
        try:
            answer = health_pb2_grpc.HealthStub(channel).Check(
                health_pb2.HealthCheckRequest(service=check), timeout=timeout, wait_for_ready=True
            )
        except grpc.RpcError:
            return False
    return bool(answer.status == health_pb2.HealthCheckResponse.SERVING)


def _channel(address: str, certificate: Path | None) -> grpc.Channel:
    if certificate is None:
        return grpc.insecure_channel(address, options=CHANNEL_OPTIONS)
    from holdfast.certificates import files

    ca, key, cert = ((certificate / name).read_bytes() for name in (files.CA, files.KEY, files.CERT))
    return grpc.secure_channel(address, grpc.ssl_channel_credentials(ca, key, cert), options=CHANNEL_OPTIONS)


def _channel_beside(address: str) -> grpc.Channel:
    """A channel to the broker that has our environment."""
    from holdfast.common.members import Address
    from holdfast.rpc.settings import load

    tls = load().tls
    if not tls.only:
        return _channel(address, None)
    from holdfast.certificates.checks import a_host_of

    plain = Address.parse(address)
    # The certificate may not list the address used here, so verify it against a host that it does list.
    name = ("grpc.ssl_target_name_override", a_host_of(Path(tls.cert).read_bytes()))
    credentials = grpc.ssl_channel_credentials(Path(tls.ca).read_bytes())
    return grpc.secure_channel(
        str(plain._replace(port=plain.port + 2)), credentials, options=(*CHANNEL_OPTIONS, name)
    )


if __name__ == "__main__":
    sys.exit(0 if serving(_channel_beside(sys.argv[1]), check="".join(sys.argv[2:3])) else 1)

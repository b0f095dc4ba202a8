"""Creates the gRPC server with its options, binds its ports, and reports a port that is in use."""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace
from typing import Any, NoReturn

import grpc

from holdfast.common.members import Address
from holdfast.errors import ConfigurationError, PortInUseError
from holdfast.rpc.node import descriptors
from holdfast.rpc.node.caller import Port
from holdfast.rpc.node.certificates import Certificates, Files
from holdfast.rpc.process import call_intake
from holdfast.rpc.process.logs import quiet_grpc
from holdfast.rpc.settings import Limits

MAX_MESSAGE_BYTES = 64 << 20

#: The server does not compress, because producers compress their batches. The sizes of chunks, frames and
#: write buffers and zerocopy keep gRPC's defaults, because changing them gains nothing.
OPTIONS: tuple[tuple[str, int], ...] = (
    # gRPC turns this on by default, which would let a second broker start on the same port without an error.
    ("grpc.so_reuseport", 0),
    ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
    ("grpc.max_send_message_length", MAX_MESSAGE_BYTES),
    # These options detect a dead or frozen peer within 20 s. gRPC's other pings need a short timeout too,
    # because gRPC sends no keepalive while such a ping is unanswered. The options also let clients ping every
    # 5 s, which gRPC would by default answer with GOAWAY.
    ("grpc.keepalive_time_ms", 15_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 15_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
    ("grpc.http2.max_ping_strikes", 0),
    ("grpc.max_concurrent_streams", 4096),
    # A client gets this long for TLS and the first HTTP/2 frames. By default, a silent connection would stay
    # for two minutes.
    ("grpc.server_handshake_timeout_ms", 10_000),
    # Close a connection after an hour without calls. gRPC's own clients disconnect after half an hour anyway.
    ("grpc.max_connection_idle_ms", 3_600_000),
    # The broker does not serve channelz, whose statistics cost a few percent of a bare round trip.
    ("grpc.enable_channelz", 0),
)

#: An overloaded broker still answers these methods. Members' acks and heartbeats are not listed, because they
#: use streams that are already open. The server starts so many calls of each method at once. Keep the sum
#: low, because grpcio visits every such place whenever it starts a call.
URGENT = {
    "/holdfast.v1.EventBus/Settle": 3,
    "/holdfast.v1.EventBus/Receive": 4,  # Most callers send their acks with this method.
    "/holdfast.v1.EventBus/Transact": 3,
    "/holdfast.v1.EventBus/TransactMany": 3,
    "/grpc.health.v1.Health/Check": 1,  # Probes are few, and gRPC registers this method itself.
    # Clients need these methods to continue at a new leader.
    "/holdfast.v1.Cluster/GetStatus": 16,
    "/holdfast.v1.Topics/GetTopic": 3,
    "/holdfast.v1.EventBus/PublishStream": 12,
    "/holdfast.v1.EventBus/Subscribe": 64,
}


def create(read_ahead_bytes: int = Limits().read_ahead_bytes, *, ports: int = 1) -> grpc.aio.Server:
    """Create a server without handlers or ports. Call this on the event loop that will run the server.

    Args:
        read_ahead_bytes: how much gRPC buffers of a call that the broker does not read yet. By default, gRPC
            probes the connection's bandwidth and buffers up to 4 MiB.
        ports: the number of ports that will be opened.
    """
    quiet_grpc()
    # gRPC closes connections beyond this limit at once, so that the client tries another broker and this
    # broker keeps descriptors for its files. The limit applies to each port separately.
    most = ("grpc.max_allowed_incoming_connections", descriptors.most_connections(ports))
    window = (("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", read_ahead_bytes))
    return call_intake.server((*OPTIONS, most, *window))


def queue_apart(server: grpc.aio.Server, handlers: Iterable[Any], paths: Mapping[str, int] = URGENT) -> None:
    """Give each of these methods its own queue of calls. Call this before the server starts.

    gRPC takes a new call out of a queue in about five iterations of the event loop. With much to do in each
    iteration, a few publishes in the queue hold up a status call for seconds. See also ``call_intake``.

    Args:
        handlers: the generic handlers that serve these methods.
        paths: maps each method to the number of its calls that start at once.
    """
    known = list(handlers)
    for path, at_once in paths.items():
        found = (handler.service(SimpleNamespace(method=path, invocation_metadata=())) for handler in known)
        method = next((each for each in found if each is not None), None)
        if method is not None:
            _, service, name = path.split("/")
            methods = dict.fromkeys(call_intake.names(name, at_once), method)
            # gRPC's type stubs lack this method.
            server.add_registered_method_handlers(service, methods)  # type: ignore[attr-defined]


def bind(server: grpc.aio.Server, address: Address) -> Address:
    """Listen on the address; port 0 picks a free one. Returns the bound address.

    Raises:
        PortInUseError: another process has the port.
        ConfigurationError: the address cannot be bound for another reason.
    """
    return _bound(address, lambda: server.add_insecure_port(str(address)))


def bind_secure(server: grpc.aio.Server, address: Address, certificates: Certificates) -> None:
    """Listen with TLS on the two ports for it above the address: see ``Port``.

    The certificate is looked up anew for each connection.

    Raises:
        PortInUseError, ConfigurationError: as ``bind``.
    """
    for kind in (Port.TLS, Port.CERTIFICATE):
        at = Address(address.host, address.port + kind.value)
        credentials = _credentials(certificates, ask=kind is Port.CERTIFICATE)
        _bound(at, partial(server.add_secure_port, str(at), credentials), " for TLS")


def pick_port(host: str) -> int:
    """Find a free port whose neighbours for TLS are free as well.

    Raises:
        PortInUseError: there is none.
        ConfigurationError: the host is not this machine.
    """
    for _ in range(100):
        first = _free(Address(host, 0))
        if first and first + 3 < 65536 and all(_free(Address(host, first + kind.value)) for kind in Port):
            return first
    raise PortInUseError(f"no three free ports on {host}; name one with --listen")


def _credentials(certificates: Certificates, *, ask: bool) -> grpc.ServerCredentials:
    """Return credentials that use the current certificate files at each handshake.

    Args:
        ask: demand a certificate of the caller.
    """
    seen = certificates.current()

    def renewed() -> grpc.ServerCertificateConfiguration | None:
        nonlocal seen
        files = certificates.current()
        if files is seen:
            return None  # gRPC keeps its present certificates.
        seen = files
        return _configuration(files)

    # gRPC's type stubs do not allow the callback to return None.
    return grpc.dynamic_ssl_server_credentials(_configuration(seen), renewed, ask)  # type: ignore[arg-type]


def _configuration(files: Files) -> grpc.ServerCertificateConfiguration:
    return grpc.ssl_server_certificate_configuration([(files.key, files.cert)], files.ca)


def _bound(address: Address, add: Callable[[], int], what: str = "") -> Address:
    try:
        port = add()
    except RuntimeError:
        port = 0
    if port == 0:
        _raise_bind_error(address, what)
    return Address(address.host, port)


def _free(address: Address) -> int:
    """Return the port if it is free, or 0 if it is in use. For port 0, return any free port.

    Raises:
        ConfigurationError: nobody can listen there.
    """
    try:
        with _listening(address) as probe:
            return int(probe.getsockname()[1])
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            _raise_bind_error(address)
        return 0


@contextmanager
def _listening(address: Address) -> Iterator[socket.socket]:
    family, kind, proto, _, where = socket.getaddrinfo(
        address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )[0]
    with socket.socket(family, kind, proto) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind(where)
        probe.listen(1)
        yield probe


def _raise_bind_error(address: Address, what: str = "") -> NoReturn:
    """Raise the reason that a plain socket gives, because gRPC says only that it failed."""
    try:
        with _listening(address):
            pass
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise ConfigurationError(
                f"cannot listen on {address}{what}: {error.strerror or error}", metadata={"field": "listen"}
            ) from error
    raise PortInUseError(
        f"cannot listen on {address}{what}: port {address.port} is in use; stop the process that has it, "
        "or choose another with --listen",
        metadata={"port": str(address.port)},
    )

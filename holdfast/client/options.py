"""Defines the settings of a client."""

from __future__ import annotations

import os
from dataclasses import dataclass
from dataclasses import field as described
from numbers import Real
from typing import Literal

import grpc

from holdfast.errors import InvalidArgumentError
from holdfast.records import Compression
from holdfast.text.secret_values import repr_without_secrets

#: A broker remembers this many batches of each producer and partition. No more may be in flight, because the
#: broker would take the retry of an older batch for a new batch.
REMEMBERED_BATCHES = 8

_MAX_BATCH_BYTES = 4 << 20

_MAX_MESSAGE_BYTES = 64 << 20

CHANNEL_OPTIONS: tuple[tuple[str, int], ...] = (
    ("grpc.max_send_message_length", _MAX_MESSAGE_BYTES),
    ("grpc.max_receive_message_length", _MAX_MESSAGE_BYTES),
    # gRPC's bandwidth probes are off: they keep doubling the receive window, which a slow replay then fills
    # with hundreds of MB. Each call gets a fixed window instead, as large as the probes' initial window.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 4 << 20),
    # Pings detect a broker that has gone silent, such as a frozen process or a network that drops packets.
    # Brokers allow this rate. `ping_timeout_ms` applies to gRPC's own pings, which must end before gRPC sends
    # a keepalive ping.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 10_000),
    ("grpc.http2.max_pings_without_data", 0),
    # A broker is often back within milliseconds, so gRPC's default backoff (1 s to 2 min) is too slow.
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 500),
    # Despite its name, this is the timeout of one attempt to connect. TCP, TLS and HTTP/2 need up to four
    # round trips. A longer timeout would hold up the first call to a broker whose host is down.
    ("grpc.min_reconnect_backoff_ms", 2_000),
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
    # The client finds a broker's new IP address within a second, instead of gRPC's default of 30 seconds.
    ("grpc.dns_min_time_between_resolutions_ms", 1000),
    # Clients of one process must not share the state of failed connections.
    ("grpc.use_local_subchannel_pool", 1),
    # Holdfast does not serve gRPC's debugging statistics, which would cost a few percent of a round trip.
    ("grpc.enable_channelz", 0),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientOptions:
    """Holds the options of a client. Every field is a keyword of ``holdfast.connect``.

    Attributes:
        linger_ms: the maximum time that a record waits to be batched while an earlier request of its topic is
            in flight. If the topic is idle, records are sent at the end of the current iteration of the event
            loop. If over 256 partitions have pending records and no batch is full, the client waits until the
            earlier requests are answered.
        batch_bytes: the size at which a batch is full, up to 4 MiB. A batch is also full at 4,096 records.
        max_in_flight: the maximum number of requests in flight for each topic, 1 to 8.
        max_buffered_bytes: the maximum size of unacknowledged records. Beyond it, ``publish`` and ``send``
            fail with ``OverloadedError``, and ``publish_many`` waits. A buffer that is at most half full
            accepts one record of any size.
        delivery_timeout: the seconds for which the client retries a record, unless the call has its own
            timeout.
        when_refused: what happens to records that a broker refuses because of overload, a quota or a backlog
            limit. "wait" retries them after the delay that the broker names, until ``delivery_timeout``.
            "fail" raises ``OverloadedError`` at once, also for new records until that delay has passed.
        retry_budget: the tokens that the client earns per response, 0 to 1. It also earns 10 per second. A
            retry costs one token, and waits for it up to 5 s, so that failures do not multiply the load.
        breaker_failures: the number of consecutive failures after which the client avoids a broker for 0.5 to
            10 s, if another broker is available. 0 turns this off.
        timeout: the default timeout of all other calls, in seconds.
        connect_timeout: seconds to find the first broker.
        compression: "none" or "zstd". Compression pays off for batches of about 1 KiB or more.
        trace_context: if the program has set up OpenTelemetry, the client creates a span for each publish and
            puts its W3C context into the record's headers. Handler calls are children of that span. With
            "links", handler calls start their own traces and link to that span. False turns off the spans and
            the header.
        propagate_unsampled: whether records also carry the context of an unsampled trace, so that you can
            find them by its id. False saves 66 bytes for each such record, and part of the time that tracing
            takes.
        discover: whether to discover the other brokers' addresses. Turn it off if the client cannot reach
            those addresses.
        ca: a PEM file of the certificate authorities to trust; the default is the public authorities. The
            client uses TLS if ``ca``, ``cert`` or ``token`` is given. It reloads changed files.
        cert: a PEM file with the client's certificate chain.
        key: the file with the certificate's private key.
        token: a token that identifies the client, instead of a certificate.
        token_file: a file that contains the token.
        credentials: gRPC channel credentials, to use instead of the files and the token.
        name: shown by brokers as the consumer's name. The default is ``HOST:PID``.
        zone: where the program runs, such as "eu-1a". Replays and tables read from a broker with the same
            ``zone`` setting while one answers. Letter case is ignored.
    """

    linger_ms: float = 3.0
    # Large batches keep more data in flight while disks flush. With 256 KiB, records of 1 KiB are published
    # at two thirds of the speed. More than 1 MiB gains nothing.
    batch_bytes: int = 1 << 20
    # With 3, calls queue up at high rates and the 99th percentile of latency triples. With 8, throughput
    # rises by 6%, but the median latency nearly doubles.
    max_in_flight: int = 5
    max_buffered_bytes: int = 64 << 20
    delivery_timeout: float = 30.0
    when_refused: Literal["wait", "fail"] = "wait"
    retry_budget: float = 0.2
    breaker_failures: int = 5
    timeout: float = 10.0
    connect_timeout: float = 10.0
    compression: Literal["none", "zstd"] = "none"
    trace_context: bool | Literal["links"] = True
    propagate_unsampled: bool = True
    discover: bool = True
    ca: str | os.PathLike[str] | None = None
    cert: str | os.PathLike[str] | None = None
    key: str | os.PathLike[str] | None = None
    token: str | None = described(default=None, repr=False)
    token_file: str | os.PathLike[str] | None = None
    credentials: grpc.ChannelCredentials | None = None
    name: str = ""
    zone: str = ""

    def __post_init__(self) -> None:
        for field in (
            "linger_ms",
            "batch_bytes",
            "max_in_flight",
            "max_buffered_bytes",
            "retry_budget",
            "breaker_failures",
        ):
            _require(isinstance(getattr(self, field), Real), field, f"a number, not {getattr(self, field)!r}")
        _require(
            not isinstance(self.trace_context, str) or self.trace_context == "links",
            "trace_context",
            'True, False or "links"',
        )
        _require(isinstance(self.name, str), "name", "text")
        _require(self.linger_ms >= 0, "linger_ms", "0 or more milliseconds")
        _require(1 <= self.batch_bytes <= _MAX_BATCH_BYTES, "batch_bytes", f"1 to {_MAX_BATCH_BYTES}")
        _require(1 <= self.max_in_flight <= REMEMBERED_BATCHES, "max_in_flight", f"1 to {REMEMBERED_BATCHES}")
        _require(self.max_buffered_bytes >= 1, "max_buffered_bytes", "at least 1")
        for field in ("delivery_timeout", "timeout", "connect_timeout"):
            _require(getattr(self, field) > 0, field, "more than 0 seconds")
        _require(self.when_refused in ("wait", "fail"), "when_refused", '"wait" or "fail"')
        _require(0 <= self.retry_budget <= 1, "retry_budget", "0 to 1")
        _require(self.breaker_failures >= 0, "breaker_failures", "0 or more")
        _require(self.compression in ("none", "zstd"), "compression", '"none" or "zstd"')
        for name in ("ca", "cert", "key", "token", "token_file"):
            _require(getattr(self, name) != "", name, "left out when there is none; it is empty")
        _require((self.cert is None) == (self.key is None), "cert", "given together with key")
        _require(self.token is None or self.token_file is None, "token", "left out beside token_file")
        has_token = self.token is not None or self.token_file is not None
        _require(self.cert is None or not has_token, "cert", "left out beside a token: one tells who calls")
        _require(
            self.credentials is None or not self.secured, "credentials", "given without ca, cert and token"
        )

    def __repr__(self) -> str:
        return repr_without_secrets(self, ("ca", "cert", "key", "token_file"))

    @property
    def secured(self) -> bool:
        """Tell whether the client uses TLS, because it has an authority, a certificate or a token."""
        return any(given is not None for given in (self.ca, self.cert, self.token, self.token_file))

    @property
    def codec(self) -> Compression:
        return Compression.ZSTD if self.compression == "zstd" else Compression.NONE


def _require(holds: bool, field: str, what: str) -> None:
    if not holds:
        raise InvalidArgumentError(f"{field} must be {what}", metadata={"field": field})

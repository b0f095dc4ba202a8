"""Checks the certificates of callers again at each call, and for as long as a call lasts."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from cryptography import x509

from holdfast.certificates.checks import common_name
from holdfast.cluster.ports import Clock
from holdfast.errors import HoldfastError, UnauthenticatedError, UnavailableError
from holdfast.rpc.node.certificates import Certificates, PeerCertificate, broker_names

#: The maximum number of cached certificates.
_CACHE_SIZE = 10_000
#: A certificate counts as in use for this many seconds after a call.
_IN_USE_S = 300


class Shown(NamedTuple):
    """Holds the certificate that a caller showed in its handshake."""

    certificate: PeerCertificate
    is_broker: bool
    identity: str = ""


class CallerCertificates:
    """Tells whether the certificate of a caller still counts; event loop only.

    Args:
        own: this broker's files, which name the authorities.
    """

    def __init__(self, own: Certificates, clock: Clock) -> None:
        self._own = own
        self._clock = clock
        self._cache: dict[bytes, Shown] = {}
        self._used_at: dict[Shown, float] = {}

    def shown(self, facts: Mapping[str, Iterable[bytes]]) -> Shown | None:
        """Return the certificate in a call's `auth_context()`, or None if the caller showed none."""
        leaf = b"".join(facts.get("x509_pem_cert", ()))
        if not leaf:
            return None
        chain = leaf + b"".join(facts.get("x509_pem_cert_chain", ()))
        found = self._cache.get(chain)
        if found is None:
            if len(self._cache) >= _CACHE_SIZE:
                self._cache.clear()
                self._used_at.clear()
            identity = common_name(x509.load_pem_x509_certificate(leaf).subject)
            found = self._cache[chain] = Shown(PeerCertificate(chain), bool(broker_names(leaf)), identity)
        return found

    def in_use(self) -> Iterator[tuple[str, float]]:
        """Yield the identity and the remaining seconds of each certificate in use. Any thread may call it."""
        for shown, at in self._used_at.copy().items():
            if (until := shown.certificate.until) and self._clock.monotonic() - at < _IN_USE_S:
                yield shown.identity, max(0, until.timestamp() - self._clock.wall_us() / 1e6)

    def refusal(self, shown: Shown | None) -> HoldfastError | None:
        """Return the error for a caller whose certificate no longer counts, or None."""
        fault = "" if shown is None else shown.certificate.fault(self._own.ca, self._clock.wall_us())
        if shown is not None and shown.identity and not (fault or shown.is_broker):
            self._used_at[shown] = self._clock.monotonic()
        if shown is None or not fault:
            return None
        if shown.is_broker:
            # The error is retriable, because the client is not at fault and its retry takes another
            # connection.
            return UnavailableError(
                f"the certificate of the broker that forwarded this call is no longer valid: {fault}; retry"
            )
        return UnauthenticatedError(
            f"the client's certificate is no longer valid: {fault}; connect with a renewed certificate"
        )

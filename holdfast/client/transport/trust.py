"""Explains why a client and a broker do not trust each other.

gRPC reports little about a failed handshake, and brokers give no reason. So the client opens a test
connection to the same address.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from holdfast.client.transport.credentials import Credentials
from holdfast.common.identities import ANONYMOUS
from holdfast.contexts.target import CERTIFICATE_PORT, TOKEN_PORT
from holdfast.errors import HoldfastError, PermissionDeniedError, UnauthenticatedError
from holdfast.text.plain_text import plain

if TYPE_CHECKING:
    from cryptography import x509

#: The timeout of a test connection, and the pause between two tests. Both are short, because a failed call
#: waits for the result.
_LOOK_SECONDS = 1.0
_AGAIN_SECONDS = 1.0
#: The pause before the next test connection if the broker did not answer.
_SILENT_SECONDS = 5.0
#: Matches gRPC's messages for a server that was reached, but with which the handshake failed.
_HANDSHAKE = re.compile(
    r"failed to connect.*(socket closed|reset|handshake|verification|check peer|peer certificate)",
    re.IGNORECASE | re.DOTALL,
)

#: OpenSSL's codes for these verification errors (``X509_V_ERR_...``).
_NOT_YET, _EXPIRED, _SELF_SIGNED = 9, 10, 18
_UNKNOWN_ISSUER = (19, 20, 21)
_OTHER_NAME = (62, 64)


class _Seen(NamedTuple):
    """Holds the outcome of a test connection.

    Attributes:
        error: the handshake's error, or None if it succeeded.
        sent_data: the broker sent data after the handshake.
        serves_clients: it agreed to the protocol of gRPC, which brokers do not speak among themselves.
    """

    error: Exception | None
    sent_data: bool = False
    names: tuple[str, ...] = ()
    serves_clients: bool = True


def is_about_trust(details: str) -> bool:
    """Tell whether a message of gRPC may come from a failed handshake."""
    return _HANDSHAKE.search(details) is not None


def explain_refusal(error: HoldfastError, address: str, credentials: Credentials) -> HoldfastError:
    """Say that a certificate was never asked for, if that is why the broker does not know the caller."""
    refused = isinstance(error, PermissionDeniedError | UnauthenticatedError)
    if not refused or error.metadata.get("identity") != ANONYMOUS or credentials.cert is None:
        return error
    text = (
        f"{error.message}; nobody asked for the client's certificate, because {address} is for tokens: "
        f"{_suggest(address, CERTIFICATE_PORT - TOKEN_PORT, 'the one for certificates')}"
    )
    return type(error)(text, metadata=error.metadata)


class TrustCheck:
    """Finds out what keeps a client and one broker from trusting each other."""

    def __init__(self, address: str, credentials: Credentials) -> None:
        self._address = address
        self._credentials = credentials
        self._fault = ""
        self._next_look = float("-inf")
        self._looked_with: object = None

    async def fault(self) -> str:
        """Describe the fault and the side that must fix it. Return an empty string if none is found.

        All callers within one second share one test connection.
        """
        now = asyncio.get_running_loop().time()
        certificates = self._credentials.channel
        if now >= self._next_look or certificates is not self._looked_with:
            self._next_look, self._looked_with = now + _AGAIN_SECONDS, certificates
            try:
                async with asyncio.timeout(_LOOK_SECONDS):
                    self._fault = await self._look()
            except TimeoutError:
                self._fault, self._next_look = "", now + _SILENT_SECONDS
            except OSError:
                self._fault = ""
        return self._fault

    async def _look(self) -> str:
        if self._credentials.foreign:
            return ""
        if self._credentials.channel is None:
            return await self._look_in_plain_text()
        seen = await _connect(self._address, self._context(names=True))
        if seen.error is None and not seen.serves_clients:
            return self._between_brokers(CERTIFICATE_PORT if self._credentials.cert else TOKEN_PORT)
        if seen.error is None:
            return await self._missing_intermediate() if seen.sent_data else self._fault_of_client()
        if isinstance(seen.error, ssl.SSLCertVerificationError):
            return await self._fault_of_broker(seen.error)
        if isinstance(seen.error, ssl.SSLError) and seen.error.reason in (
            "WRONG_VERSION_NUMBER",
            "HTTP_REQUEST",
        ):
            above = CERTIFICATE_PORT if self._credentials.cert else TOKEN_PORT
            return (
                "it speaks plain text at this port, and the client wants TLS: "
                f"{_suggest(self._address, above, 'its port for TLS')} (it has one when its settings name "
                "tls.cert, tls.key and tls.ca), or leave out ca, cert, key and token, also in the environment"
            )
        return f"no TLS connection: {getattr(seen.error, 'reason', None) or seen.error}"

    async def _look_in_plain_text(self) -> str:
        seen = await _connect(self._address, _trusting())
        if seen.error is not None:
            return ""
        if not seen.serves_clients:
            return self._between_brokers(0)
        asks = "" if seen.sent_data else ", and the client's certificate (cert, key)"
        above = TOKEN_PORT if seen.sent_data else CERTIFICATE_PORT
        return (
            "it wants TLS at this port, and the client speaks plain text: name the file of its authority "
            f"(ca){asks}, or {_suggest(self._address, -above, 'its plain port')}"
        )

    def _between_brokers(self, above: int) -> str:
        """Say which port to call instead of the peer port, which is one above the port for plain text."""
        return f"this port is for other brokers: {_suggest(self._address, above - 1, 'the one for clients')}"

    def _context(self, *, names: bool) -> ssl.SSLContext:
        """Return a TLS context with the client's own certificate and authorities."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = names
        # gRPC accepts an intermediate authority without its root, so this check has to accept it too.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.set_alpn_protocols(["h2"])
        if self._credentials.ca is None:
            context.load_default_certs()
        else:
            context.load_verify_locations(self._credentials.ca)
        if self._credentials.cert is not None:
            context.load_cert_chain(self._credentials.cert, self._credentials.key)
        return context

    async def _fault_of_broker(self, error: ssl.SSLCertVerificationError) -> str:
        """Say what is wrong with the broker's certificate."""
        ca = self._credentials.ca or "the public authorities (name the cluster's own: ca)"
        if error.verify_code in _OTHER_NAME:
            seen = await _connect(self._address, self._context(names=False))
            if isinstance(seen.error, ssl.SSLCertVerificationError):
                return await self._fault_of_broker(seen.error)
            host, names = self._address.rpartition(":")[0], plain(", ".join(seen.names)) or "no host"
            return (
                f"its certificate is good, only the name is wrong: it is for {names}, and the client calls "
                f"{host}. Call the broker by a name that the certificate has, or reissue it with {host}"
            )
        if error.verify_code == _SELF_SIGNED:
            return (
                f"its certificate is self-signed, and not in {ca}: add it there, or give the broker one that "
                "the cluster's authority has signed"
            )
        cert = await _certificate(self._address)
        if error.verify_code in _UNKNOWN_ISSUER:
            issuer = "an authority" if cert is None else f"the authority {_name(cert.issuer)!r}"
            return (
                f"its certificate was signed by {issuer} that the client does not trust: it is not in {ca}. "
                "Either this is another cluster, or the client needs the file of this one's authority"
            )
        if error.verify_code == _EXPIRED:
            when = "" if cert is None else f" on {_time(cert.not_valid_after_utc)}"
            return f"its certificate expired{when}: renew it on the broker"
        if error.verify_code == _NOT_YET:
            when = "yet" if cert is None else f"before {_time(cert.not_valid_before_utc)}"
            return f"its certificate is not valid {when}: look at the clocks of both machines"
        return f"its certificate is not trusted: {error.verify_message}"

    async def _missing_intermediate(self) -> str:
        """Say that the broker refuses the client's certificate as gRPC sends it, if that is so.

        OpenSSL completes the client's chain from the file of authorities, but gRPC sends only the file of the
        certificate. So this tries again without the authorities, at the broker that was just verified.
        """
        ca, cert = self._credentials.ca, self._credentials.cert
        if ca is None or cert is None or not (chain := _load(cert)):
            return ""
        issuer = chain[-1].issuer
        if not any(each.subject == issuer != each.issuer for each in _load(ca)):
            return ""
        context = _trusting()
        context.load_cert_chain(cert, self._credentials.key)
        seen = await _connect(self._address, context)
        if seen.error is not None or seen.sent_data:
            return ""
        return (
            f"it was reached, but does not accept the client's certificate {cert} without the intermediate "
            f"authority {_name(issuer)!r}: append that authority's certificate, which is in {ca}, to {cert}"
        )

    def _fault_of_client(self) -> str:
        """Say why a broker ends a connection after a handshake that succeeded on the client's side."""
        cert = self._credentials.cert
        if cert is None:
            return (
                "it wants a client's certificate at this port (cert, key). With a token, "
                f"{_suggest(self._address, TOKEN_PORT - CERTIFICATE_PORT, 'the port for tokens')}"
            )
        own = next(iter(_load(cert)), None)
        now = datetime.now(UTC)
        if own is not None and now > own.not_valid_after_utc:
            return f"the client's certificate {cert} expired on {_time(own.not_valid_after_utc)}: renew it"
        if own is not None and now < own.not_valid_before_utc:
            begins = _time(own.not_valid_before_utc)
            return (
                f"the client's certificate {cert} is not valid before {begins}: look at this machine's clock"
            )
        by = "" if own is None else f", signed by {_name(own.issuer)!r}"
        if own is not None and own.issuer == own.subject:
            by = ", which is self-signed"
        return (
            f"it does not accept the client's certificate {cert}{by}: use one that this cluster's authority "
            "has signed for clients, or add the authority to the file that the brokers' tls.ca names. If an "
            "intermediate authority has signed it, append that authority's certificate to the file"
        )


async def _connect(address: str, context: ssl.SSLContext) -> _Seen:
    """Make a TLS handshake, and wait for the broker's first data.

    Raises:
        OSError: the connection fails.
    """
    host, _, port = address.rpartition(":")
    try:
        reader, writer = await asyncio.open_connection(host.strip("[]"), int(port), ssl=context)
    except ssl.SSLError as error:
        return _Seen(error)
    except ConnectionError as error:
        return _Seen(error)
    try:
        names = (writer.get_extra_info("peercert") or {}).get("subjectAltName", ())
        found = _Seen(
            None,
            names=tuple([value for _, value in names]),
            serves_clients=writer.get_extra_info("ssl_object").selected_alpn_protocol() == "h2",
        )
        with suppress(OSError):  # A TLS alert raises OSError here, and also counts as an answer.
            if found.serves_clients and await reader.read(1):
                return found._replace(sent_data=True)
        return found
    finally:
        writer.transport.abort()


async def _certificate(address: str) -> x509.Certificate | None:
    """Fetch the broker's certificate, without verifying it."""
    from cryptography import x509  # noqa: PLC0415  (it takes some time, and is seldom needed)

    host, _, port = address.rpartition(":")
    try:
        _, writer = await asyncio.open_connection(host.strip("[]"), int(port), ssl=_trusting())
        socket: Any = writer.get_extra_info("ssl_object")
        writer.transport.abort()
        return x509.load_der_x509_certificate(socket.getpeercert(binary_form=True))
    except OSError, ValueError:
        return None


def _trusting() -> ssl.SSLContext:
    """Return a TLS context that verifies nothing. It serves only to read a certificate, never to send."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    return context


def _load(path: Path) -> list[x509.Certificate]:
    from cryptography import x509  # noqa: PLC0415

    try:
        return x509.load_pem_x509_certificates(path.read_bytes())
    except OSError, ValueError:
        return []


def _name(name: x509.Name) -> str:
    from cryptography.x509.oid import NameOID  # noqa: PLC0415

    found = name.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(found[0].value) if found else name.rfc4514_string()


def _time(when: datetime) -> str:
    return when.strftime("%Y-%m-%d %H:%M UTC")


def _suggest(address: str, above: int, what: str) -> str:
    """Suggest the port that by convention lies ``above`` the port of an address."""
    host, _, port = address.rpartition(":")
    return f"call {what}, by custom {host}:{int(port) + above}"

"""Identifies a caller by what its connection and its metadata prove."""

from __future__ import annotations

from collections.abc import Callable, Collection
from urllib.parse import quote, unquote

from cryptography import x509
from cryptography.x509.oid import NameOID

from holdfast.common.identities import ANONYMOUS, fault_of
from holdfast.common.tokens import parse as parse_token
from holdfast.errors import UnauthenticatedError
from holdfast.rpc.access.addresses import ADDRESS, located
from holdfast.rpc.access.certified import CallerCertificates
from holdfast.rpc.access.tokens import TokenBook
from holdfast.rpc.node.caller import CALLER, NOBODY, Caller, Port
from holdfast.rpc.node.certificates import broker_name, broker_names
from holdfast.rpc.node.handlers import Context
from holdfast.rpc.settings import Tls

#: This header names the broker that forwarded a call. Such a call is never forwarded again, because two
#: brokers may disagree about the leader.
FORWARDED = "holdfast-forwarded-by"
#: These headers name the original caller (percent-encoded), its kind of credentials and its port. They are
#: accepted only from brokers.
_CALLER, _KNOWN_BY, _PORT = "holdfast-caller", "holdfast-caller-known-by", "holdfast-caller-port"

_TLS = Caller(port=Port.TLS)
#: This stands for a broker that calls on its own behalf, and whose certificate has no common name. Such a
#: caller may ask only for public information.
_BROKER = Caller(port=Port.CERTIFICATE)
#: The maximum number of cached identities.
_CACHE_SIZE = 1_000
_PORTS = {port.name.lower(): port for port in Port}


class Identifier:
    """Tells who calls.

    Args:
        tls: says which name brokers have in their certificates.
        members: gives the ids of the cluster's brokers.
        tokens: those of the cluster.
        certificates: checks the certificates of callers; None: this broker has no TLS.
    """

    def __init__(
        self,
        tls: Tls,
        members: Callable[[], Collection[str]],
        tokens: TokenBook,
        certificates: CallerCertificates | None,
    ) -> None:
        self._certificates = certificates
        self._tls = tls
        self._members = members
        self._tokens = tokens
        #: This caches the caller for each certificate.
        self._certified: dict[bytes, Caller] = {}

    async def identify(self, context: Context) -> Caller:
        """Tell who makes a call.

        Raises:
            UnauthenticatedError: what the caller shows does not count.
            HoldfastError: it cannot be known now whether its token counts.
        """
        facts = context.auth_context()
        pem = facts.get("x509_pem_cert")
        if pem is not None:
            checks = self._certificates
            if checks is not None and (error := checks.refusal(checks.shown(facts))):
                raise error
            certificate = next(iter(pem))
            # Check for a broker first, because a broker's certificate needs no common name.
            names = broker_names(certificate)
            whom = self._for_whom(names, context) if names else None
            return whom or self._certified.get(certificate) or self._read(certificate)
        encrypted = b"ssl" in facts.get("transport_security_type", ())
        for key, value in context.invocation_metadata() or ():
            if key == "authorization":
                return await self._by_token(str(value), encrypted=encrypted)
        return _TLS if encrypted else NOBODY

    async def _by_token(self, value: str, *, encrypted: bool) -> Caller:
        scheme, _, text = value.partition(" ")
        if scheme.lower() != "bearer":
            raise UnauthenticatedError("the metadata `authorization` takes `Bearer`, a space and a token")
        if encrypted:
            return await self._tokens.identify(text.strip())
        shown = parse_token(text.strip())
        which = f"token {shown.id}" if shown is not None else "a token"
        raise UnauthenticatedError(
            f"{which} was sent in plain text, so others may know it: revoke it, and send the next one by "
            "TLS, to the port 2 above this one"
        )

    def _read(self, pem: bytes) -> Caller:
        names = x509.load_pem_x509_certificate(pem).subject.get_attributes_for_oid(NameOID.COMMON_NAME)
        if not names and broker_names(pem):
            return _BROKER
        identity = str(names[0].value) if names else ""
        fault = (
            "is reserved for callers without a certificate" if identity == ANONYMOUS else fault_of(identity)
        )
        if fault is not None:
            raise UnauthenticatedError(f"the certificate's common name {identity[:80]!r} {fault}")
        found = Caller(identity, "certificate", Port.CERTIFICATE)
        if len(self._certified) >= _CACHE_SIZE:
            self._certified.clear()
        self._certified[pem] = found
        return found

    def _for_whom(self, names: frozenset[str], context: Context) -> Caller | None:
        """Return the original caller of a call that another broker has forwarded, or None for other calls.

        Raises:
            UnauthenticatedError: the broker is of another cluster, or was removed.
        """
        metadata = {
            key: value for key, value in context.invocation_metadata() or () if isinstance(value, str)
        }
        node_id = metadata.get(FORWARDED)
        if node_id is None or broker_name(self._tls, node_id) not in names:
            return None
        if node_id not in self._members():
            raise UnauthenticatedError(
                f"{node_id[:80]!r} forwarded a call, but is not a broker of this cluster"
            )
        address = metadata.get(ADDRESS, "")
        if _CALLER not in metadata:
            return located(NOBODY, address)
        known_by = metadata.get(_KNOWN_BY, "")
        caller = Caller(
            unquote(metadata[_CALLER]),
            known_by if known_by in ("certificate", "token") else "",  # type: ignore[arg-type]
            _PORTS.get(metadata.get(_PORT, ""), Port.PLAIN),
        )
        return located(caller, address)


def passed_on(node_id: str) -> tuple[tuple[str, str], ...]:
    """Give the metadata with which a broker passes the present call on to another one."""
    caller = CALLER.get()
    origin = ((FORWARDED, node_id), *([(ADDRESS, caller.address)] if caller.address else []))
    if caller == NOBODY:
        return origin
    return (
        *origin,
        (_CALLER, quote(caller.identity)),
        (_KNOWN_BY, caller.known_by),
        (_PORT, caller.port.name.lower()),
    )

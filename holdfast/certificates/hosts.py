"""Names and addresses of brokers, as people write them and as certificates have them."""

from __future__ import annotations

import ipaddress
import re

from cryptography import x509

from holdfast.errors import InvalidArgumentError

_LABEL = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?")
_PORT = re.compile(r"(.+):\d{1,5}")


def to_name(host: str) -> x509.GeneralName:
    """Convert a host to its form in a certificate.

    Examples of hosts are ``host1``, ``*.example.com``, ``10.0.0.5``, ``::1`` and ``[::1]``.

    Raises:
        InvalidArgumentError: the text is no host, or has more than the host, such as a port.
    """
    text = host.strip()
    bare = text[1:-1] if text.startswith("[") and text.endswith("]") else text
    try:
        address = ipaddress.ip_address(bare)
    except ValueError:
        return x509.DNSName(_to_dns_name(text))
    if isinstance(address, ipaddress.IPv6Address) and address.scope_id:
        raise _bad(host, f"names an interface of this machine; leave out %{address.scope_id}")
    if address.is_unspecified:
        raise _bad(host, "is not an address at which others can reach the broker")
    return x509.IPAddress(address)


def _to_dns_name(text: str) -> str:
    if not text:
        raise _bad(text, "is empty")
    if "/" in text:
        raise _bad(text, "is not a plain host name; give only the name")
    if _PORT.fullmatch(text):
        raise _bad(text, "has a port; certificates are for every port of a host")
    try:
        # Certificates and DNS have the ASCII form of names such as münchen.example.
        name = text.encode("idna").decode()
    except UnicodeError:
        name = ""
    labels = name.removesuffix(".").removeprefix("*.").split(".")
    if len(name) > 253 or not all(map(_LABEL.fullmatch, labels)):
        raise _bad(text, "is not a host name or an IP address")
    return name.removesuffix(".")


def _bad(host: str, why: str) -> InvalidArgumentError:
    return InvalidArgumentError(f"{host[:80]!r} {why}", metadata={"field": "host"})

"""Parses the names and addresses of brokers, for settings and for commands."""

from __future__ import annotations

import ipaddress
import re
from typing import NamedTuple

from holdfast.errors import ConfigurationError

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}$")


class Address(NamedTuple):
    """Holds a host name or an IP address, and a port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_every_interface(self) -> bool:
        """Return whether the host is ``0.0.0.0`` or ``::``, with which a server listens on all interfaces."""
        try:
            return ipaddress.ip_address(self.host).is_unspecified
        except ValueError:
            return False

    @property
    def is_loopback(self) -> bool:
        """Return whether the host is a loopback address, which only programs on this machine can reach."""
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return self.host == "localhost"

    @classmethod
    def parse(cls, text: str, what: str = "address") -> Address:
        """Parse ``host:port``, ``[ipv6]:port``, or ``:port`` for all interfaces.

        Raises:
            ConfigurationError: the text has another form. The message begins with ``what``.
        """
        host, colon, port = text.rpartition(":")
        if host.startswith("[") and host.endswith("]"):
            host = host[1:-1]
        elif ":" in host:
            raise ConfigurationError(f"{what}: {text!r}: an IPv6 address is written [address]:port")
        if not colon or not port.isascii() or not port.isdigit() or int(port) > 65535:
            raise ConfigurationError(f"{what}: {text!r} is not host:port with a port of 0 to 65535")
        return cls(host or "0.0.0.0", int(port))


def is_node_id(text: str) -> bool:
    """Return whether a text is a valid name for a broker."""
    return _NAME.match(text) is not None


def parse_members(text: str) -> dict[str, dict[str, str]]:
    """Parse ``n1=host:clientport/peerport,n2=…`` into the setting ``members``.

    The part after the slash is a port of the same host, or a full host:port.

    Raises:
        ConfigurationError: the text has another form, or names a broker twice.
    """
    members: dict[str, dict[str, str]] = {}
    for part in filter(None, (piece.strip() for piece in text.split(","))):
        node_id, equals, where = part.partition("=")
        client, slash, peer = where.partition("/")
        if not equals or not slash or not node_id:
            raise ConfigurationError(f"members: {part!r} is not of the form n1=host:clientport/peerport")
        if node_id in members:
            raise ConfigurationError(f"members: {node_id!r} is named twice")
        address = Address.parse(client, f"members.{node_id}.client")
        if ":" not in peer:
            peer = str(Address(address.host, 0))[:-1] + peer
        members[node_id] = {"client": client, "peer": peer}
    if not members:
        raise ConfigurationError("members: empty; leave it out to run a single broker")
    return members

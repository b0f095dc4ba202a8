"""Parses the addresses of brokers that a program or a command is given, and never shows their passwords."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from holdfast.errors import InvalidArgumentError
from holdfast.text.secret_values import looks_like_secret

_FORM = "write host:port without a scheme or a password, and several with commas: broker1:7450,broker2:7450"

#: gRPC would look up anything else as a host name, so that a typing error would look like an outage.
_USABLE = re.compile(
    r"""
      (dns:(//[^/@\s]*/|/)?)? (\[[^]\s]+\] | [^][\s;,@/:='"`$<>{}()\\]+ | [0-9a-f:.]+(%\w+)?)
      :\d+ ([?#].*)?
    | ipv[46]:/*[^\s;@/]+
    | (unix|unix-abstract|vsock|xds|google-c2p(-experimental)?):.+
    """,
    re.IGNORECASE | re.VERBOSE,
)
_SCHEME = re.compile(r"\w[\w+.-]*://")


class Addresses(NamedTuple):
    """Holds the distinct entries of a list of addresses. The unusable ones have lost their passwords."""

    usable: list[str]
    unusable: list[str]

    @property
    def problem(self) -> str:
        """Name the unusable entries and the right form, or return an empty text if all is well."""
        if not self.unusable:
            return "" if self.usable else f"no broker is named; {_FORM}"
        verb = "is" if len(self.unusable) == 1 else "are"
        return (
            f"{', '.join(map(repr, self.unusable))} {verb} not host:port with a port of 1 to 65535; {_FORM}"
        )

    @property
    def warning(self) -> str:
        """Return the warning for a caller that goes on with the usable entries, or an empty text."""
        return self.problem and f"using only {','.join(self.usable)}, because {self.problem}"


def sort_addresses(endpoints: str | Sequence[str]) -> Addresses:
    """Divide ``"a:1,b:2"`` or ``["a:1", "b:2"]`` into the entries that can name a broker, and the others."""
    parts = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    entries = list(dict.fromkeys(part.strip() for part in parts if part.strip()))
    found = Addresses([], [])
    for at, entry in enumerate(entries):
        if _is_usable(entry):
            found.usable.append(entry)
        else:
            # A comma in a password splits its URL, so entries before an @ or after a = may hold a part of it.
            is_cut = "@" not in entry and any("@" in later for later in entries[at:])
            is_cut |= any("=" in earlier for earlier in entries[:at])
            found.unusable.append(_without_password(entry, is_cut=is_cut))
    return found


def parse_endpoints(endpoints: str | Sequence[str]) -> Addresses:
    """Do what ``sort_addresses`` does, for a caller that needs a broker.

    Raises:
        InvalidArgumentError: no entry is usable.
    """
    found = sort_addresses(endpoints)
    if not found.usable:
        raise InvalidArgumentError(found.problem, metadata={"field": "endpoints"})
    return found


def printable_addresses(endpoints: str | Sequence[str]) -> str:
    """Return a list of addresses as one text without passwords."""
    usable, unusable = sort_addresses(endpoints)
    return ",".join(usable + unusable)


def _is_usable(entry: str) -> bool:
    port = entry.rpartition(":")[2]
    return bool(_USABLE.fullmatch(entry)) and port.isdecimal() and 0 < int(port) < 65536


def _without_password(entry: str, *, is_cut: bool) -> str:
    """Hide what may be a credential: ``amqp://me:secret@host?key=secret`` gives ``amqp://***@host?key=***``."""
    scheme = found[0] if (found := _SCHEME.match(entry)) else ""
    user, at, rest = entry.removeprefix(scheme).rpartition("@")
    if is_cut or "=" in user or looks_like_secret(entry):
        return f"{scheme}***"
    place, equals, _ = rest.partition("=")
    return f"{scheme}{at and '***@'}{place}{equals and '=***'}"

"""Which cluster a program or a command speaks to, and what it shows there."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from holdfast.common.local_addresses import LOCAL

#: The ports for TLS beside a broker's plain one, by custom: for tokens, and for certificates.
TOKEN_PORT, CERTIFICATE_PORT = 2, 3

FileName = str | os.PathLike[str]

_IDENTITY = ("cert", "key", "token", "token_file")


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """Addresses, authority and identity, as far as they are known.

    Attributes:
        endpoints: ``host:port``, several with commas or as a sequence.
    """

    endpoints: str | Sequence[str] | None = None
    ca: FileName | None = None
    cert: FileName | None = None
    key: FileName | None = None
    token: str | None = field(default=None, repr=False)
    token_file: FileName | None = None

    @property
    def security(self) -> dict[str, Any]:
        """The options of ``connect`` that say how to trust and what to show."""
        return {name: getattr(self, name) for name in ("ca", *_IDENTITY)}

    def completed_by(self, other: Target) -> Target:
        """Take what is missing from another one; a certificate or a token as a whole."""
        missing = [name for name in ("endpoints", "ca") if getattr(self, name) is None]
        if all(getattr(self, name) is None for name in _IDENTITY):
            missing += _IDENTITY
        return replace(self, **{name: getattr(other, name) for name in missing})

    def or_local(self) -> Target:
        """The brokers of this machine, unless there is an address."""
        if self.endpoints is not None:
            return self
        return replace(self, endpoints=[self.endpoint_of(address) for address in LOCAL])

    def endpoint_of(self, address: str) -> str:
        """Return where the broker with this client address accepts these credentials."""
        above = CERTIFICATE_PORT if self.cert else TOKEN_PORT if any(self.security.values()) else 0
        host, _, port = address.rpartition(":")
        return f"{host}:{int(port) + above}"


#: No address, and nothing to show.
PLAIN = Target()

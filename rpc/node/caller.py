"""Who makes the call that is being served, and through which port."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass
from enum import Enum
from typing import Literal

from holdfast.common.identities import ANONYMOUS


class Port(Enum):
    """A port for callers of one kind; the number says how far it is above the one for plain text."""

    PLAIN = 0
    #: For callers with a token, or without any proof.
    TLS = 2
    #: For callers with a certificate.
    CERTIFICATE = 3


@dataclass(frozen=True, slots=True)
class Caller:
    """Whoever made a call.

    Attributes:
        known_by: what proved the identity; empty: nothing did.
        port: through which it came in, at whichever broker.
        token: id of its token; empty: it has none.
        expires_at_us: when its token ends; 0: never.
    """

    identity: str = ANONYMOUS
    known_by: Literal["", "certificate", "token"] = ""
    port: Port = Port.PLAIN
    token: str = ""
    expires_at_us: int = 0


#: Whoever came in by plain text.
NOBODY = Caller()
#: Of the call that this task serves.
CALLER: ContextVar[Caller] = ContextVar("holdfast_caller", default=NOBODY)


def at_port(address: str, port: Port) -> str:
    """Give the address of a broker's port of this kind.

    Args:
        address: host:port of its port for plain text; empty stays empty.
    """
    host, colon, number = address.rpartition(":")
    return f"{host}:{int(number) + port.value}" if colon and port.value else address


def as_told(address: str) -> str:
    """Give a broker's address as the caller has to dial it, so that it finds the port for its kind."""
    return at_port(address, CALLER.get().port)

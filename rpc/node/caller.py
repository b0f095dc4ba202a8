"""Identifies the caller of the current call, and the port that it used."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass, field
from enum import Enum
from typing import Literal

from holdfast.common.identities import ANONYMOUS


class Port(Enum):
    """Names a broker's client ports. Each value is the distance from the plain-text port."""

    PLAIN = 0
    #: This port serves callers with a token, and anonymous callers.
    TLS = 2
    #: This port serves callers with a certificate.
    CERTIFICATE = 3


@dataclass(frozen=True, slots=True)
class Caller:
    """Identifies a caller.

    Attributes:
        known_by: the proof of the identity, or an empty string if there is none.
        port: the kind of port at which the call first reached a broker.
        token: the id of the caller's token, or an empty string.
        expires_at_us: when the token expires, or 0 if it never does.
        address: the host from which the call came, or an empty string if that is unknown.
    """

    identity: str = ANONYMOUS
    known_by: Literal["", "certificate", "token"] = ""
    port: Port = Port.PLAIN
    token: str = ""
    expires_at_us: int = 0
    address: str = field(default="", compare=False)


#: The anonymous caller at the plain-text port.
NOBODY = Caller()
#: The caller whose call this task serves.
CALLER: ContextVar[Caller] = ContextVar("holdfast_caller", default=NOBODY)


def at_port(address: str, port: Port) -> str:
    """Convert a broker's plain-text address to that of another port. An empty address stays empty."""
    host, colon, number = address.rpartition(":")
    return f"{host}:{int(number) + port.value}" if colon and port.value else address


def at_callers_port(address: str) -> str:
    """Return a broker's address with the kind of port that the current caller uses."""
    return at_port(address, CALLER.get().port)

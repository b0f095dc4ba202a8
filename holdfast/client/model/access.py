"""Defines the grants and tokens that the client's calls return."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from holdfast.client.model.times import moment
from holdfast.errors import InvalidArgumentError
from holdfast.v1 import access_pb2

_ACTIONS: dict[str, access_pb2.Action] = {
    "publish": access_pb2.ACTION_PUBLISH,
    "consume": access_pb2.ACTION_CONSUME,
    "manage": access_pb2.ACTION_MANAGE,
    "view": access_pb2.ACTION_VIEW,
}
_NAMES = {number: name for name, number in _ACTIONS.items()}


@dataclass(frozen=True, slots=True)
class Grant:
    """Describes one permission of an identity. ``manage`` on ``*`` allows everything."""

    identity: str
    action: str
    #: A topic or group name, in which `*` matches any characters; `topic:` or `group:` restricts it.
    pattern: str


@dataclass(frozen=True, slots=True)
class AccessCheck:
    """Says whether an identity may do something, and why."""

    identity: str
    allowed: bool
    #: The grant that allows the action. It is None if no grant allows it, or if no grant is needed.
    by: Grant | None
    explanation: str


@dataclass(frozen=True, slots=True)
class TokenInfo:
    """Describes a token, without its secret."""

    id: str
    identity: str
    created_at: datetime
    #: It is None if the token never expires.
    expires_at: datetime | None
    note: str


def to_action(action: str) -> access_pb2.Action:
    """Convert an action to its form on the wire.

    Raises:
        InvalidArgumentError: there is no such action.
    """
    try:
        return _ACTIONS[action]
    except KeyError:
        raise InvalidArgumentError(
            f"an action is {', '.join(_ACTIONS)}, not {action!r}", metadata={"field": "action"}
        ) from None


def to_grant(grant: access_pb2.Grant) -> Grant:
    """Convert a broker's message to a grant."""
    # A newer broker may send an action that this client does not know, which is then shown as a number.
    return Grant(grant.identity, _NAMES.get(grant.action, str(grant.action)), grant.pattern)


def to_token_info(token: access_pb2.Token) -> TokenInfo:
    """Convert a broker's message to the description of a token."""
    expires_at = moment(token.expires_at_us) if token.expires_at_us else None
    return TokenInfo(token.id, token.identity, moment(token.created_at_us), expires_at, token.note)

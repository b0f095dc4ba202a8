"""Tells a change of leader from a broken connection."""

from __future__ import annotations

from holdfast.errors import HoldfastError, NoLeaderError, UnavailableError

#: Only these words tell a broker's orderly stop from a broken connection. Released brokers send them, and
#: released clients look for them, so they must not change.
_STOPPING = "the broker is stopping"


def stopping_error() -> UnavailableError:
    """Return the error with which a stopping broker ends or refuses a call."""
    return UnavailableError(f"{_STOPPING}; use another one")


def is_leader_change(error: HoldfastError) -> bool:
    """Tell whether a stream has ended because the brokers have sent its member to another broker."""
    return isinstance(error, NoLeaderError) or _STOPPING in error.message

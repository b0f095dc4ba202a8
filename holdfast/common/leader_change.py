"""Tells a change of leader from a broken connection."""

from __future__ import annotations

from holdfast.errors import HoldfastError, NoLeaderError


def is_leader_change(error: HoldfastError) -> bool:
    """Tell whether a stream has ended because the brokers have sent its member to another broker."""
    # Only the words tell a released broker's orderly stop from a broken connection.
    return isinstance(error, NoLeaderError) or "the broker is stopping" in error.message

"""Planted bugs of clients whose cluster is restored."""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.client.consuming.in_flight import InFlightRecords
from holdfast.client.transport.history import KnownHistory


def _client_ignores_history() -> AbstractContextManager[None]:
    return replaced(KnownHistory, "learn", lambda *_: None)


def _old_acks_count() -> AbstractContextManager[None]:
    """Take every record for one of a delivery later than all that are known."""
    return replaced(InFlightRecords, "number_of", lambda *_: sys.maxsize)


PLANTED = (
    Planted("client_ignores_history", "clients do not remember the history's id", _client_ignores_history),
    Planted("old_acks_count", "a late ack settles the record that has its offset now", _old_acks_count),
)

"""Planted bugs of clients whose cluster is restored."""

from __future__ import annotations

from contextlib import AbstractContextManager

from holdfast.chaos.sim.planting import Planted, replaced, together
from holdfast.client.consuming.deliveries import Deliveries
from holdfast.client.consuming.reused_offsets import ReusedOffsets
from holdfast.client.transport.history import KnownHistory


def _client_ignores_history() -> AbstractContextManager[None]:
    return replaced(KnownHistory, "learn", lambda *_: None)


def _old_acks_count() -> AbstractContextManager[None]:
    return together(
        replaced(ReusedOffsets, "is_outdated", lambda *_: False),
        replaced(Deliveries, "was_redelivered", lambda *_: False),
    )


PLANTED = (
    Planted("client_ignores_history", "clients do not remember the history's id", _client_ignores_history),
    Planted("old_acks_count", "a late ack settles the record that has its offset now", _old_acks_count),
)

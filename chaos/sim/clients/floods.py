"""Clients that do not fit: they publish more than a broker may hold, or consume too slowly."""

from __future__ import annotations

from holdfast.chaos.checker.history import History, Publish
from holdfast.chaos.sim.clients.consumers import Consumer
from holdfast.chaos.sim.clients.publishers import Publisher
from holdfast.chaos.sim.services import Front

#: What operations may wait in a broker of such a run, in bytes: less than one publisher has under way.
NARROW_BYTES = 4_000
_RATE = 100.0
_VALUE_BYTES = 200
#: Seconds that a slow consumer takes for a record.
_PACE_S = 0.02


class Flood(Publisher):
    """Publishes large records, and many."""

    def __init__(self, front: Front, history: History, name: str) -> None:
        super().__init__(front, history, name, {"main": 1.0}, _RATE)

    def _note(self, topic: str, key: str | None) -> Publish:
        note = super()._note(topic, key)
        note.value = note.value.ljust(_VALUE_BYTES, ".")
        return note


class Plodder(Consumer):
    """Handles records one after the other, more slowly than they come, until publishing ends."""

    pace = _PACE_S

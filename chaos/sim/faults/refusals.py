"""Makes brokers refuse publishes at random, so that clients pause, resume and reserve capacity.

A simulated broker never lacks processor time, so it would hardly ever refuse a publish by itself.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any

from holdfast.chaos.sim.bugs.planting import replaced, together
from holdfast.chaos.sim.environment.world import World
from holdfast.client.publishing import reservations
from holdfast.errors import OverloadedError
from holdfast.rpc.overload.admission import Admission
from holdfast.rpc.overload.load_shedding import LoadShedder
from holdfast.rpc.overload.quotas import Parts
from holdfast.rpc.runtime.intake import Intake, Ticket
from holdfast.rpc.services.publish import reservation

#: Brokers are overloaded for the first part of each period, in seconds.
_PERIOD_S, _OVERLOADED_S = 2.0, 1.4
#: The share of a stream's requests and reservations that an overloaded broker refuses.
_REFUSED = 0.2
_PAUSES_MS = (1, 20, 150)
#: Simulated requests are small, so those of this size already need a reservation.
_LARGE_BYTES = 120


def random_refusals(world: World) -> AbstractContextManager[None]:
    """Overload all brokers periodically while the context is open."""
    rng = world.stream("refusals")
    # A run has few streams, so half of the runs pretend to have many. Their brokers ask for reservations
    # even when they are not overloaded.
    many_streams = world.stream("many streams").random() < 0.5
    stock = Intake.admit

    def overloaded() -> bool:
        return world.now % _PERIOD_S < _OVERLOADED_S

    async def admit(self: Intake, parts: Parts, timeout: float, **named: Any) -> Ticket:
        streamed = named.get("usage") is not None
        if streamed and named["refuse"] and overloaded() and rng.random() < _REFUSED:
            raise OverloadedError(
                "this broker is overloaded", retry_after_ms=rng.choice(_PAUSES_MS), metadata={"cause": "load"}
            )
        return await stock(self, parts, timeout, **named)

    return together(
        replaced(Intake, "admit", admit),
        replaced(LoadShedder, "overloaded", property(lambda _: overloaded())),
        replaced(Admission, "oversubscribed", property(lambda _: many_streams)),
        replaced(reservations, "LARGE_BYTES", _LARGE_BYTES),
        replaced(reservation, "LARGE_BYTES", _LARGE_BYTES),
    )

"""Plants bugs in a leader that is behind with its members."""

from __future__ import annotations

import math
from contextlib import AbstractContextManager
from dataclasses import replace

from holdfast.chaos.sim.bugs.planting import Planted, replaced, together
from holdfast.cluster.delivery.membership.members import Seat
from holdfast.cluster.delivery.membership.patience import Patience
from holdfast.cluster.delivery.membership.rejoin_queue import RejoinQueue


def _own_delay_ignored() -> AbstractContextManager[None]:
    return replaced(Patience, "note_delay", lambda *_: None)


def _no_patience() -> AbstractContextManager[None]:
    return together(_own_delay_ignored(), replaced(Patience, "note_return", lambda *_: None))


def _every_return_counts() -> AbstractContextManager[None]:
    stock = Patience.note_return

    def note_return(self: Patience, seat: Seat, now: float) -> None:
        stock(self, replace(seat, away_since=-math.inf, line=-1), now)

    return replaced(Patience, "note_return", note_return)


def _turns_lost() -> AbstractContextManager[None]:
    stock = RejoinQueue[object].take_next
    return replaced(RejoinQueue, "take_next", lambda queue, now: stock(queue, now)[:1])


PLANTED = (
    Planted(
        "turns_lost",
        "the leader admits only one of the members that it takes from the rejoin queue",
        _turns_lost,
    ),
    Planted("queue_expelled", "a new leader expels the members that wait in its own queue", _no_patience),
    Planted("own_delay_ignored", "a leader holds its own delay against its members", _own_delay_ignored),
    Planted("flapping_prolongs", "a reconnecting member prolongs a dead one's time", _every_return_counts),
)

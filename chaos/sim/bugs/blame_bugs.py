"""Planted bugs that blame the wrong record for a member's death, silence or slowness."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.client.handlers.scheduling.verdicts import Policy
from holdfast.cluster.delivery.group.join import blame
from holdfast.cluster.delivery.group.shared.progress import FlowProgress


def _blame_by_guess() -> AbstractContextManager[None]:
    """Charge the records that a lost member may have begun, however many it held."""
    return replaced(blame, "ran_alone", lambda *_: True)


def _killer_never_alone() -> AbstractContextManager[None]:
    """Forget each loss, so that a record that kills its members never becomes a suspect."""
    return replaced(FlowProgress, "note_loss", lambda *_: None)


def _search_never_narrows() -> AbstractContextManager[None]:
    """Keep the width of suspects, so that a record that kills its members never runs alone."""
    return replaced(blame, "FACTOR", 1)


def _alone_at_once() -> AbstractContextManager[None]:
    """Skip the steps of the search, so that each record that was lost twice runs alone."""
    return replaced(blame, "FACTOR", 1 << 30)


def _wait_is_charged() -> AbstractContextManager[None]:
    """Let a worker miss ``max_lease``, so that it keeps the records behind a long call."""
    stock = Policy.learn

    def learn(self: Policy, *given: Any) -> None:
        stock(self, *given)
        self.max_lease = 0.0

    return replaced(Policy, "learn", learn)


PLANTED = (
    Planted("wait_is_charged", "max_lease charges a record that has only waited", _wait_is_charged),
    Planted("blame_by_guess", "a crash costs records an attempt that did not run alone", _blame_by_guess),
    Planted("killer_never_alone", "a record kills members for ever without an attempt", _killer_never_alone),
    Planted("search_never_narrows", "suspects keep running together after each crash", _search_never_narrows),
    Planted("alone_at_once", "two crashes make every lost record run alone", _alone_at_once),
)

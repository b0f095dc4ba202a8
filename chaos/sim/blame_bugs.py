"""Planted bugs that blame the wrong record for a member's death or silence."""

from __future__ import annotations

from contextlib import AbstractContextManager

from holdfast.chaos.sim.planting import Planted, replaced
from holdfast.cluster.delivery.group import blame
from holdfast.cluster.delivery.group.progress import FlowProgress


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


PLANTED = (
    Planted("blame_by_guess", "a crash costs records an attempt that did not run alone", _blame_by_guess),
    Planted("killer_never_alone", "a record kills members for ever without an attempt", _killer_never_alone),
    Planted("search_never_narrows", "suspects keep running together after each crash", _search_never_narrows),
    Planted("alone_at_once", "two crashes make every lost record run alone", _alone_at_once),
)

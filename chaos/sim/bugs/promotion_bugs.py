"""Planted bugs of a standby's promotion."""

from __future__ import annotations

from contextlib import AbstractContextManager

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.cluster import promotion
from holdfast.cluster.raft.membership.succession import Succession
from holdfast.storage import journal
from holdfast.storage.port import Writer


def _old_site_not_fenced() -> AbstractContextManager[None]:
    return replaced(Succession, "hear", lambda *_: None)


def _promotion_skips_tail() -> AbstractContextManager[None]:
    promote = promotion.promote

    def careless(w: Writer, planned: promotion.Promotion, directory: bytes, history: bytes) -> None:
        journal.truncate_from(w, planned.parent.commit_index + 1)
        promote(w, planned, directory, history)

    return replaced(promotion, "promote", careless)


PLANTED = (
    Planted("old_site_not_fenced", "brokers ignore that a standby was promoted", _old_site_not_fenced),
    Planted(
        "promotion_skips_tail", "a promotion drops entries after the commit index", _promotion_skips_tail
    ),
)

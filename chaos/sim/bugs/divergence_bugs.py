"""Plants bugs in the handling of a broker whose state differs."""

from __future__ import annotations

from contextlib import AbstractContextManager
from functools import partial

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.cluster.raft.agreement import Agreement
from holdfast.cluster.raft.core import RaftCore
from holdfast.storage import state_hash


def _diverged_may_lead() -> AbstractContextManager[None]:
    stock = RaftCore.tick

    def tick(self: RaftCore) -> None:
        verdict = self.divergence
        if self.roster.votes and self.node_id not in self.leader_spared:
            self.divergence = ""
        try:
            stock(self)
        finally:
            self.divergence = self.divergence or verdict

    return replaced(RaftCore, "tick", tick)


PLANTED = (
    Planted(
        "hashes_uncompared",
        "brokers do not compare the hashes of their states",
        partial(replaced, Agreement, "next_check", lambda *_: None),
    ),
    Planted("diverged_may_lead", "a diverged broker that the majority needs may lead", _diverged_may_lead),
    Planted(
        "verdict_in_memory",
        "a restart makes a broker forget that it has diverged",
        partial(replaced, state_hash, "set_diverged", lambda *_: None),
    ),
)

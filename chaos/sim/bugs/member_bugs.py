"""Planted bugs of membership, histories and feature levels (``cluster/raft``)."""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from holdfast.chaos.sim.bugs.planting import Planted, replaced, together
from holdfast.cluster.configuration import Configuration, applied_level
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.core import RaftCore
from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.membership import changes, sites
from holdfast.cluster.raft.membership.changes import Changes
from holdfast.cluster.raft.membership.departures import Departures
from holdfast.cluster.raft.membership.founding import Founding
from holdfast.cluster.raft.membership.histories import Histories
from holdfast.cluster.raft.membership.rejoin import Rejoin
from holdfast.cluster.raft.membership.roster import Roster
from holdfast.cluster.state import machine
from holdfast.cluster.state.machine import Applied, StateMachine
from holdfast.rpc.node.feature_level import FeatureLevel
from holdfast.storage.port import Writer


def _rule_without_level() -> AbstractContextManager[None]:
    """Brokers of today's release apply its rules as soon as they run, whatever the log says."""
    todays: WeakSet[StateMachine] = WeakSet()
    todays_applies = False
    begin_stock, apply_stock = RaftCore.__init__, StateMachine.apply

    def begin(self: RaftCore, **parts: Any) -> None:
        if parts["settings"].max_level == LATEST:
            todays.add(parts["machine"].inner)
        begin_stock(self, **parts)

    def apply(self: StateMachine, w: Writer, index: int, entry: bytes) -> Applied:
        nonlocal todays_applies
        todays_applies = self in todays
        return apply_stock(self, w, index, entry)

    return together(
        replaced(RaftCore, "__init__", begin),
        replaced(StateMachine, "apply", apply),
        replaced(machine, "applied_level", lambda w: LATEST if todays_applies else applied_level(w)),
    )


def _noting_cores(part: Any, cores: dict[object, RaftCore]) -> AbstractContextManager[None]:
    """Note in ``cores`` which core each instance of the class ``part`` is made for."""
    stock = part.__init__

    def begin(self: object, core: RaftCore, *rest: object) -> None:
        cores[self] = core
        stock(self, core, *rest)

    return replaced(part, "__init__", begin)


def _two_changes() -> AbstractContextManager[None]:
    """A leader begins a change though the one before is not committed, nor anything of its own term."""
    cores: dict[object, RaftCore] = {}
    return together(
        _noting_cores(Changes, cores),
        replaced(Changes, "ready", property(lambda self: cores[self].leading)),
    )


def _votes_of_old() -> AbstractContextManager[None]:
    """A candidate needs a majority of those who voted before the last change."""
    cores: dict[object, RaftCore] = {}
    before: WeakKeyDictionary[Roster, Configuration] = WeakKeyDictionary()
    adopt_stock, update_stock = Roster.adopt, Roster.update_voters
    lead_stock = RaftCore.become_leader

    def adopt(self: Roster, configuration: Configuration) -> None:
        before[self] = self.configuration
        adopt_stock(self, configuration)

    def update_voters(self: Roster) -> None:
        update_stock(self)
        core = cores[self]
        if not getattr(core, "leading", False):  # a core that is being made has no role yet
            old = before[self].voters
            self.voters = tuple(each for each in core.followers.values() if each.node_id in old)

    def lead(self: RaftCore) -> None:
        update_stock(self.roster)
        self.count_voters(self.roster.voters)
        lead_stock(self)

    return together(
        _noting_cores(Roster, cores),
        replaced(Roster, "adopt", adopt),
        replaced(Roster, "update_voters", update_voters),
        replaced(RaftCore, "become_leader", lead),
    )


def _last_of_two_leads() -> AbstractContextManager[None]:
    """Let one of two voters lead alone when the other one connects from another data directory."""
    cores: dict[object, RaftCore] = {}
    stock = Roster.identify

    def identify(self: Roster, follower: Follower) -> None:
        stock(self, follower)
        if self.votes and self.voters == (follower,) and follower.connected and follower.forgot:
            self.voters = ()
            cores[self].count_voters(())

    return together(_noting_cores(Roster, cores), replaced(Roster, "identify", identify))


def _removal_sent_early() -> AbstractContextManager[None]:
    """Send a broker its removal before that is committed, if at least three voters remain."""
    cores: dict[object, RaftCore] = {}
    stock = Departures.withholds_entries

    def withholds_entries(self: Departures, follower: Follower) -> bool:
        return len(cores[self].roster.configuration.voters) < 3 and stock(self, follower)

    return together(
        _noting_cores(Departures, cores), replaced(Departures, "withholds_entries", withholds_entries)
    )


def _switch_at_once() -> AbstractContextManager[None]:
    """Promote the whole new site with one entry, so that two majorities need not share a voter."""
    stock = sites.switched

    def switched(old: Configuration, site: str, *, allow_fewer: bool) -> Configuration:
        members = tuple(replace(each, votes=each.votes or each.site == site) for each in old.members)
        return replace(stock(old, site, allow_fewer=allow_fewer), members=members)

    return together(replaced(sites, "switched", switched), replaced(changes, "check_step", lambda *_: None))


def _demotion_sent_early() -> AbstractContextManager[None]:
    """Send a voter the entry that makes it a standby before that entry is committed."""
    stock = Departures.withholds_entries
    return replaced(
        Departures, "withholds_entries", lambda self, peer: peer.member is None and stock(self, peer)
    )


def _any_directory() -> AbstractContextManager[None]:
    """A voter that comes back with an empty disk is believed as the one that it was."""
    return replaced(Roster, "accepts_directory", lambda *_: True)


def _any_history() -> AbstractContextManager[None]:
    """Brokers link with and follow a broker of any history."""
    return together(
        replaced(Histories, "differs", lambda *_: False), replaced(Histories, "may_follow", lambda *_: True)
    )


def _majority_founds() -> AbstractContextManager[None]:
    """Empty brokers found a cluster as soon as they are a majority."""
    return replaced(Rejoin, "knows_founder", lambda rejoin: True)


def _writes_before_id() -> AbstractContextManager[None]:
    """A new cluster takes records first, and gets its id when its feature level rises."""
    cores: dict[object, RaftCore] = {}
    stock = Founding.tick

    def tick(self: Founding, now: float) -> None:
        if not cores[self].leading:
            stock(self, now)

    return together(
        _noting_cores(Founding, cores),
        replaced(Founding, "tick", tick),
        # Without an id the level is 1, at which clients would be refused.
        replaced(FeatureLevel, "is_served", property(lambda _: True)),
    )


PLANTED = (
    Planted("any_history", "brokers replicate to those of another history", _any_history),
    Planted("majority_founds", "an empty majority founds a cluster unasked", _majority_founds),
    Planted("writes_before_id", "a new cluster takes records before it has an id", _writes_before_id),
    Planted("rule_without_level", "new brokers apply new rules below their level", _rule_without_level),
    Planted("two_changes", "members change again before the last change is committed", _two_changes),
    Planted("votes_of_old", "votes are counted by the members before the last change", _votes_of_old),
    Planted("last_of_two_leads", "one of two voters leads alone if the other is empty", _last_of_two_leads),
    Planted("removal_sent_early", "a broker gets its removal before that is committed", _removal_sent_early),
    Planted("switch_at_once", "one entry promotes all brokers of the new site", _switch_at_once),
    Planted("demotion_sent_early", "a voter gets its demotion before the commit", _demotion_sent_early),
    Planted("any_directory", "a voter is trusted whatever its data directory", _any_directory),
)

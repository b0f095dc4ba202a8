"""Decides to which site a member belongs, and how the votes move to another site.

A cluster with one site takes the name that all its members have in their settings. Once there is a second
site, the configuration alone counts, so that a changed setting can neither give nor take a vote.

A switch begins with an entry that only names another active site. The leader then promotes the members of
that site like any learners, and hands over to one of them. The new leader demotes the other voters, one at a
time. Each step follows from the configuration, so any later leader continues the switch.
"""

from __future__ import annotations

from dataclasses import replace

from holdfast.cluster.configuration import Configuration, Member
from holdfast.cluster.raft.membership.hand_over import HandOver
from holdfast.cluster.raft.state import RaftState
from holdfast.common.feature_levels import SITES
from holdfast.errors import FailedPreconditionError


def with_site_name(core: RaftState, old: Configuration) -> Configuration | None:
    """Return ``old`` with a new name for its only site, if the settings of all members agree on one."""
    name = core.settings.site
    if name == old.active_site or old.level < SITES.level:
        return None
    if any(member.site != old.active_site for member in old.members):
        return None
    peers = [peer for peer in core.followers.values() if peer.member is not None]
    if not all(peer.connected and peer.hello.site == name for peer in peers):
        return None
    return replace(old, members=tuple(replace(each, site=name) for each in old.members), active_site=name)


def placed(new: Member, old: Configuration, leader_site: str) -> Member:
    """Return a new member with the site that the configuration records for it.

    Args:
        new: the member, with the site of its settings.
        leader_site: the site in the leader's settings.

    Raises:
        FailedPreconditionError: it is unclear whether the member is meant to vote.
    """
    if not old.active_site:
        if new.site in ("", leader_site):
            return replace(new, site="")
        if old.level < SITES.level:
            raise SITES.refusal(old.level)
        raise FailedPreconditionError(
            f"{new.node_id} is in site {new.site}, but the cluster's own site has no name yet; first run "
            f"{', '.join(member.node_id for member in old.members)} with one value of the setting `site`"
        )
    if not new.site:
        raise FailedPreconditionError(
            f"{new.node_id} has no setting `site`; set it to {old.active_site} for a voter, or to the name "
            "of another site for a standby"
        )
    replaced = old.member(new.replaces)
    if replaced is not None and replaced.site != new.site:
        raise FailedPreconditionError(
            f"{new.node_id} is in site {new.site}, so it cannot replace {replaced.node_id} of site "
            f"{replaced.site}"
        )
    return new


def switched(old: Configuration, site: str, *, allow_fewer: bool) -> Configuration:
    """Return the configuration with which a switch to ``site`` begins.

    Raises:
        FailedPreconditionError: the site is unknown, or would have fewer voters without ``allow_fewer``.
    """
    known = sorted({member.site for member in old.members if member.site})
    if site not in known:
        others = f"it has {', '.join(known)}" if known else "its brokers share no setting `site`"
        raise FailedPreconditionError(f"the cluster has no site {site!r}; {others}. Nothing was changed")
    before, after = old.voters_in(old.active_site), old.voters_wanted(site)
    if site != old.active_site and after < before and not allow_fewer:
        raise FailedPreconditionError(
            f"a switch to {site} reduces the voters from {before} to {after}, so fewer brokers may fail; "
            "add brokers there, or pass allow_fewer. Nothing was changed",
            metadata={"voters_before": str(before), "voters_after": str(after)},
        )
    return replace(old, active_site=site)


def leave_former_site(core: RaftState, hand_over: HandOver, old: Configuration) -> Configuration | None:
    """Hand over to the active site, or return ``old`` with one voter fewer outside that site."""
    # The former site keeps its votes until the new site has its full number of voters.
    if not old.is_switching or old.voters_in(old.active_site) < old.voters_wanted(old.active_site):
        return None
    leaving = {each.node_id: each for each in old.members if each.votes and each.site != old.active_site}
    if core.node_id in leaving:
        if successors := [peer for peer in hand_over.successors() if peer.node_id not in leaving]:
            deadline = core.clock.monotonic() + core.settings.election_max
            best = max(successors, key=lambda peer: (not hand_over.is_behind(peer), core.match_index(peer)))
            hand_over.ask(best.node_id, deadline)
        return None
    # Take the vote from absent and stalled voters first, so that the remaining voters keep a majority.
    peers = [core.followers[node_id] for node_id in leaving]
    weakest = min(peers, key=lambda peer: (core.is_up(peer), core.match_index(peer)))
    return old.with_member(replace(leaving[weakest.node_id], votes=False))

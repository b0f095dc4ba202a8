"""Decides to which site a member belongs.

A cluster with one site takes the name that all its members have in their settings. Once there is a second
site, the configuration alone counts, so that a changed setting can neither give nor take a vote.
"""

from __future__ import annotations

from dataclasses import replace

from holdfast.cluster.configuration import Configuration, Member
from holdfast.cluster.levels import Feature
from holdfast.cluster.raft.state import RaftState
from holdfast.errors import FailedPreconditionError

SITES = Feature(5, "a standby site needs")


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

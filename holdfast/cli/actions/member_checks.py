"""Checks a whole change of members against the cluster before its first step, and says what is left of it."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from holdfast import ClusterInfo
from holdfast.errors import BrokerExistsError, FailedPreconditionError, UnknownBrokerError

#: The client and the peer address of each broker, by node id.
Addresses = Mapping[str, tuple[str, str]]


def check_names(status: ClusterInfo, node_ids: Collection[str]) -> None:
    """Check that each name is that of a member, or of a broker that was removed.

    Raises:
        UnknownBrokerError: the cluster does not know a name.
    """
    members = [member.node_id for member in status.members]
    unknown = [node_id for node_id in node_ids if node_id not in members and node_id not in status.removed]
    if unknown:
        raise UnknownBrokerError(
            f"the cluster has no member {' or '.join(map(repr, unknown))}; it has {', '.join(members)}. "
            "Nothing was changed",
            metadata={"members": ", ".join(members)},
        )


def still_to_remove(status: ClusterInfo, node_ids: Collection[str]) -> list[str]:
    """Return those of the brokers that are still members, the unreachable ones first.

    In that order every step has a majority if the last one has.

    Raises:
        UnknownBrokerError: the cluster does not know a name.
        FailedPreconditionError: the brokers that stay would have no majority.
    """
    lost = [node_id for node_id in status.unfenced if node_id in node_ids]
    check_names(status, [node_id for node_id in node_ids if node_id not in lost])
    members = {member.node_id: member for member in status.members}
    leaving = [node_id for node_id in dict.fromkeys(node_ids) if node_id in members]
    staying = [each for each in status.members if not each.learner and each.node_id not in leaving]
    if not staying:
        raise FailedPreconditionError(
            f"without {', '.join(leaving)} no broker would vote; a cluster needs one. Nothing was changed"
        )
    away = [member.node_id for member in staying if not member.connected]
    # To a caller without credentials, no member appears connected. The check is skipped in that case, because
    # the leader refuses such a caller anyway.
    if leaving and len(away) * 2 >= len(staying) and any(member.connected for member in status.members):
        raise FailedPreconditionError(
            f"without {', '.join(leaving)} the cluster has no majority that is up: {', '.join(away)} cannot "
            "be reached. Nothing was changed"
        )
    return lost + sorted(leaving, key=lambda node_id: members[node_id].connected)


def still_to_add(status: ClusterInfo, brokers: Addresses) -> Addresses:
    """Return those of the brokers that are not members yet.

    Raises:
        BrokerExistsError: a member has one of the names, at other addresses.
    """
    for member in status.members:
        given = brokers.get(member.node_id)
        # A member reports its own addresses, so one of them may differ from the given address. The name
        # counts as taken by another broker only if both addresses differ.
        if given is not None and given[0] != member.client_address and given[1] != member.peer_address:
            raise BrokerExistsError(
                f"{member.node_id} is a member of this cluster, at {member.client_address}; give the new "
                "broker another node id. Nothing was changed",
                metadata={"node": member.node_id},
            )
    members = {member.node_id for member in status.members}
    return {node_id: addresses for node_id, addresses in brokers.items() if node_id not in members}


def describe_progress(status: ClusterInfo, adding: Collection[str], removing: Collection[str]) -> list[str]:
    """Return lines that say how far an interrupted change has come, and how to finish or undo it."""
    if status.configuration_index > status.commit_index:
        return [
            "no majority has confirmed the last step, so it may still be undone; keep all data directories",
            "start the brokers that are down, and run the same command again to finish",
        ]
    members = {member.node_id: member for member in status.members}
    added = [node_id for node_id in adding if node_id in members]
    lines = [
        f"{node_id} was added, and continues to catch up" if node_id in added else f"{node_id} was not added"
        for node_id in adding
    ]
    lines += [
        f"{node_id} is still a member" if node_id in members else f"{node_id} was removed"
        for node_id in removing
    ]
    undo = f", or `holdfast cluster remove {' '.join(added)}` to undo the additions" if added else ""
    return [*lines, *fragile_pair(status), f"run the same command again to finish{undo}"]


def fragile_pair(status: ClusterInfo, without: Collection[str] = ()) -> list[str]:
    """Return a warning if exactly two brokers vote, not counting those of ``without``."""
    voters = [each.node_id for each in status.members if not each.learner and each.node_id not in without]
    if len(voters) != 2:
        return []
    return [f"{voters[0]} and {voters[1]} are left: the loss of either stops the cluster"]

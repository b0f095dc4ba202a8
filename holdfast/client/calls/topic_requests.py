"""Converts the answers about digests and the cluster from their wire form."""

from __future__ import annotations

from holdfast.client.model.times import from_us
from holdfast.client.model.types import ClusterInfo, MemberInfo, PartitionDigest
from holdfast.v1 import cluster_pb2

_ROLES = {
    cluster_pb2.ROLE_LEADER: "leader",
    cluster_pb2.ROLE_FOLLOWER: "follower",
    cluster_pb2.ROLE_CANDIDATE: "candidate",
}


def to_digests(answer: cluster_pb2.GetDigestResponse) -> list[PartitionDigest]:
    """Build one broker's digests from its answer."""
    return [
        PartitionDigest(
            part.topic,
            part.partition,
            part.start_offset,
            part.end_offset,
            part.digest,
            part.digest_before,
            part.rewrite_digest,
            answer.applied_index,
            part.rewritten_at,
        )
        for part in answer.partitions
    ]


def _to_member_info(member: cluster_pb2.Member) -> MemberInfo:
    has_lag = member.HasField("standby_lag")
    return MemberInfo(
        member.node_id,
        member.client_address,
        member.peer_address,
        member.connected,
        member.match_index,
        member.lag_entries,
        member.learner,
        member.replaces or None,
        site=member.site,
        standby=member.standby,
        lag_seconds=member.standby_lag.seconds if has_lag else None,
        lag_bytes=member.standby_lag.bytes if has_lag else None,
        lag_is_minimum=member.standby_lag.is_minimum,
    )


def to_cluster_info(status: cluster_pb2.ClusterStatus) -> ClusterInfo:
    """Build a broker's view of its cluster from its message."""
    return ClusterInfo(
        cluster_id=status.cluster_id,
        node_id=status.node_id,
        version=status.version,
        role=_ROLES.get(status.role, "unknown"),
        leader_id=status.leader_id or None,
        leader_address=status.leader_address or None,
        term=status.term,
        commit_index=status.commit_index,
        applied_index=status.applied_index,
        first_log_index=status.first_log_index,
        last_log_index=status.last_log_index,
        members=tuple(map(_to_member_info, status.members)),
        uptime_seconds=status.uptime_seconds,
        data_bytes=status.data_bytes,
        quota_bytes=status.quota_bytes,
        accepting_writes=status.accepting_writes,
        joining=status.joining,
        history=status.history.hex(),
        zone=status.zone,
        site=status.site,
        active_site=status.active_site,
        removed=tuple(status.removed),
        unfenced=tuple(status.unfenced),
        refused_copies=tuple(sorted(status.refused_copies.items())),
        configuration_index=status.configuration_index,
        flush_seconds=status.flush_seconds,
        hints_off=status.hints_off,
        hints_unsupported=status.hints_unsupported,
        state_difference=status.state_difference,
        diverged=tuple(status.diverged),
        needs_vacuum=status.needs_vacuum,
        level=max(status.level, 1),
        highest_level=max(status.highest_level, 1),
        level_blockers={blocker.node_id: blocker.reason for blocker in status.level_blockers},
        level_rises_at=from_us(status.level_rises_at_us) if status.level_rises_at_us else None,
    )

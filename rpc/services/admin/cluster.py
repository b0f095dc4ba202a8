"""Serves this node's view of itself and its cluster."""

from __future__ import annotations

from dataclasses import asdict

from holdfast.cluster.results import Role
from holdfast.cluster.state.digest import read_digests
from holdfast.common.read_hints import OTHER_PLATFORM
from holdfast.rpc.access.policy import ADMINISTER, Need
from holdfast.rpc.access.rules import Free
from holdfast.rpc.node.caller import at_callers_port
from holdfast.rpc.runtime.node import Node
from holdfast.rpc.runtime.service import Service, call
from holdfast.storage import erasures, journal
from holdfast.v1 import cluster_pb2

_ROLES = {
    Role.FOLLOWER: cluster_pb2.ROLE_FOLLOWER,
    Role.CANDIDATE: cluster_pb2.ROLE_CANDIDATE,
    Role.LEADER: cluster_pb2.ROLE_LEADER,
}


class ClusterService(Service):
    """Serves the calls of ``holdfast.v1.Cluster`` that change nothing."""

    @call("Cluster/GetStatus", Free.EVERYBODY)
    async def get_status(
        self, request: cluster_pb2.GetStatusRequest, timeout: float
    ) -> cluster_pb2.ClusterStatus:
        """Return this node's own view of the cluster. A caller without grants gets a reduced status."""
        if request.wait_ms:
            await self._node.leader_waits.wait(request.after_term, request.wait_ms / 1000)
        status = status_of(self._node)
        return status if self._policy.knows_caller else _for_strangers(status)

    # The action `view` is not enough. A digest lets its reader test guesses of a small partition's records.
    @call(
        "Cluster/GetDigest",
        lambda request: [Need("consume", "topic", request.topic) if request.topic else ADMINISTER],
    )
    async def get_digest(
        self, request: cluster_pb2.GetDigestRequest, timeout: float
    ) -> cluster_pb2.GetDigestResponse:
        """Return the digests of this replica's partitions, from one snapshot of its store.

        Raises:
            UnknownTopicError: no such topic.
            DeadlineExceededError: ``min_applied_index`` was not reached in time.
        """
        if request.min_applied_index:
            await self._bridge.wait_applied(request.min_applied_index, timeout)
        await self._bridge.settle(timeout)
        if request.topic:
            await self._topics.find(request.topic, timeout)
        with self._store.read() as reader:
            return cluster_pb2.GetDigestResponse(
                node_id=self._node.topology.node_id,
                applied_index=journal.read_meta(reader).applied_index,
                partitions=read_digests(reader, request.topic),
            )


def status_of(node: Node) -> cluster_pb2.ClusterStatus:
    """Return the cluster as a node sees it."""
    status = node.engine.status()
    usage = node.store.usage()
    topology = node.topology
    answer = cluster_pb2.ClusterStatus(
        cluster_id=topology.cluster_id,
        node_id=topology.node_id,
        version=node.version,
        role=_ROLES[status.role],
        leader_id=status.leader_id or "",
        leader_address=at_callers_port(topology.client_address(status.leader_id) or ""),
        term=status.term,
        commit_index=status.commit_index,
        applied_index=status.applied_index,
        first_log_index=status.first_log_index,
        last_log_index=status.last_log_index,
        uptime_seconds=node.clock.monotonic() - node.started,
        data_bytes=usage.used,
        quota_bytes=usage.quota,
        accepting_writes=status.accepting_writes and status.has_room,
        hints_off=node.store.hints_off,
        hints_unsupported=OTHER_PLATFORM in node.store.hints_off,
        state_difference=status.state_difference,
        diverged=status.diverged,
        flush_seconds=status.disk.flush_s,
        joining=status.joining,
        level=status.level.level,
        highest_level=status.level.highest,
        level_blockers=[
            cluster_pb2.LevelBlocker(node_id=who, reason=why) for who, why in status.level.blockers
        ],
        level_rises_at_us=status.level.rises_at_us,
        configuration_index=status.configuration_index,
        history=status.history,
        parent_histories=status.parent_histories,
        fence=status.fence,
        directory=status.directory,
        other_histories=sorted(status.other_histories),
        refused_copies=dict(status.refused_copies),
        waits_for_founding=status.waits_for_founding,
        unfenced=[member.node_id for member in topology.configuration.unfenced],
        removed=topology.configuration.removed,
        zone=node.settings.zone,
        site=node.settings.site.lower(),
        active_site=topology.configuration.active_site,
    )
    with node.store.read() as reader:
        answer.needs_vacuum = erasures.needs_vacuum(reader)
    peers = {peer.node_id: peer for peer in status.peers}
    leading = status.role is Role.LEADER
    for node_id in topology.node_ids:
        member = answer.members.add(
            node_id=node_id,
            client_address=at_callers_port(topology.client_address(node_id) or ""),
            peer_address=topology.peer_address(node_id) or "",
        )
        known = topology.configuration.member(node_id)
        if known is not None:
            member.learner, member.replaces = not known.votes, known.replaces
            member.site, member.standby = known.site, topology.configuration.is_standby(node_id)
        if node_id == topology.node_id:
            member.connected = True
            member.match_index = status.durable_index
        elif node_id in peers:
            member.connected = peers[node_id].connected and not peers[node_id].silent
            member.match_index = peers[node_id].match_index
            if leading:
                member.lag_entries = max(0, status.last_log_index - member.match_index)
            if (lag := peers[node_id].standby_lag) is not None:
                member.standby_lag.CopyFrom(cluster_pb2.StandbyLag(**asdict(lag)))
    return answer


def _for_strangers(status: cluster_pb2.ClusterStatus) -> cluster_pb2.ClusterStatus:
    """Reduce a status to the brokers and their client addresses, for a caller without grants."""
    return cluster_pb2.ClusterStatus(
        cluster_id=status.cluster_id,
        node_id=status.node_id,
        role=status.role,
        leader_id=status.leader_id,
        leader_address=status.leader_address,
        term=status.term,
        level=status.level,
        highest_level=status.highest_level,
        history=status.history,
        parent_histories=status.parent_histories,
        fence=status.fence,
        zone=status.zone,
        members=[
            cluster_pb2.Member(node_id=each.node_id, client_address=each.client_address)
            for each in status.members
        ],
    )

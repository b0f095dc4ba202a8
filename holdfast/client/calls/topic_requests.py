"""Topics and the cluster: calls that are made now and then."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Sequence
from typing import Any

import grpc
from google.protobuf.field_mask_pb2 import FieldMask

from holdfast.client.model.backlog import from_backlogs, from_limits
from holdfast.client.model.compaction import CompactionProgress
from holdfast.client.model.times import Duration, from_us, to_seconds
from holdfast.client.model.types import ClusterInfo, MemberInfo, PartitionDigest, PartitionInfo, TopicInfo
from holdfast.client.transport.connection import Connection, Tries
from holdfast.client.transport.endpoint import (
    COMPACT_TOPIC,
    CREATE_TOPIC,
    DELETE_TOPIC,
    GET_DIGEST,
    GET_STATUS,
    GET_TOPIC,
    LIST_TOPICS,
    UPDATE_TOPIC,
    Endpoint,
)
from holdfast.client.transport.feature_level import check_topic_level
from holdfast.common.priorities import priority_of
from holdfast.errors import DeadlineExceededError, HoldfastError, TopicExistsError, UnknownTopicError
from holdfast.settings.topics import TOPIC_LIMITS
from holdfast.v1 import cluster_pb2, topics_pb2

_ROLES = {
    cluster_pb2.ROLE_LEADER: "leader",
    cluster_pb2.ROLE_FOLLOWER: "follower",
    cluster_pb2.ROLE_CANDIDATE: "candidate",
}


class Admin:
    """Administrative calls; all are tried again until they are answered or time is up."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    async def create_topic(
        self,
        name: str,
        partitions: int,
        limits: topics_pb2.TopicLimits,
        if_not_exists: bool,
        timeout: Duration | None,
    ) -> TopicInfo:
        await check_topic_level(self._connection, limits, timeout)
        tries = Tries()
        request = topics_pb2.CreateTopicRequest(
            name=name, partitions=partitions, limits=limits, if_not_exists=if_not_exists
        )
        try:
            return to_topic_info(await self._connection.call(CREATE_TOPIC, request, timeout, tries))
        except TopicExistsError:
            if not tries.uncertain:
                raise
            # An earlier try of ours may have made it; if so, it looks as we asked.
            found = await self.topic(name, timeout)
            if partitions and found.partitions != partitions:
                raise
            return found

    async def topic(self, name: str, timeout: Duration | None) -> TopicInfo:
        return to_topic_info(
            await self._connection.call(GET_TOPIC, topics_pb2.GetTopicRequest(name=name), timeout)
        )

    async def topics(self, timeout: Duration | None) -> list[TopicInfo]:
        answer = await self._connection.call(LIST_TOPICS, topics_pb2.ListTopicsRequest(), timeout)
        return [to_topic_info(topic) for topic in answer.topics]

    async def update_topic(
        self, name: str, limits: topics_pb2.TopicLimits, timeout: Duration | None
    ) -> TopicInfo:
        await check_topic_level(self._connection, limits, timeout)
        request = topics_pb2.UpdateTopicRequest(name=name, limits=limits)
        return to_topic_info(await self._connection.call(UPDATE_TOPIC, request, timeout))

    async def change_topic(
        self,
        name: str,
        limits: topics_pb2.TopicLimits,
        unchanged: Sequence[str],
        timeout: Duration | None,
    ) -> TopicInfo:
        """Set the limits of a topic, except for the fields in ``unchanged``."""
        await check_topic_level(self._connection, limits, timeout)
        request = topics_pb2.UpdateTopicRequest(name=name, limits=limits, unchanged=unchanged)
        # Below feature level 4 brokers replace all limits, so the present values are sent along.
        present = await self._connection.call(GET_TOPIC, topics_pb2.GetTopicRequest(name=name), timeout)
        FieldMask(paths=unchanged).MergeMessage(present.limits, request.limits, replace_repeated_field=True)
        return to_topic_info(await self._connection.call(UPDATE_TOPIC, request, timeout))

    async def compact_topic(
        self,
        name: str,
        on_progress: Callable[[CompactionProgress], object] | None,
        timeout: Duration | None,
    ) -> int:
        """Ask for the progress of one pass until it is done, and return the number of removed records."""
        loop = asyncio.get_running_loop()
        deadline = None if timeout is None else loop.time() + to_seconds(timeout, 0.0)
        request = topics_pb2.CompactTopicRequest(name=name, pass_id=secrets.token_bytes(16))
        by_term: dict[int, topics_pb2.CompactTopicResponse] = {}
        while True:
            left = None if deadline is None else deadline - loop.time()
            if left is not None and left <= 0:
                raise DeadlineExceededError(
                    f"the compaction of topic {name!r} is still running on the brokers"
                )
            answer = await self._connection.call(COMPACT_TOPIC, request, left)
            by_term[answer.term] = answer
            removed = sum(each.removed_records for each in by_term.values())
            if on_progress is not None:
                keyless = sum(each.keyless_records for each in by_term.values())
                on_progress(CompactionProgress(removed, keyless, answer.offsets_done, answer.offsets_total))
            if answer.done:
                return removed

    async def delete_topic(self, name: str, timeout: Duration | None) -> None:
        tries = Tries()
        request = topics_pb2.DeleteTopicRequest(name=name)
        try:
            await self._connection.call(DELETE_TOPIC, request, timeout, tries)
        except UnknownTopicError:
            if not tries.uncertain:
                raise  # else an earlier try has done it

    async def status(self, timeout: Duration | None) -> ClusterInfo:
        """What the broker that answers first knows."""
        return to_cluster_info(
            await self._connection.call(GET_STATUS, cluster_pb2.GetStatusRequest(), timeout)
        )

    async def digest(
        self, topic: str, min_applied_index: int, timeout: Duration | None
    ) -> list[PartitionDigest]:
        request = cluster_pb2.GetDigestRequest(topic=topic, min_applied_index=min_applied_index)
        return to_digests(await self._connection.call(GET_DIGEST, request, timeout))

    async def statuses(self, timeout: float) -> dict[str, ClusterInfo | HoldfastError]:
        """Every known broker's own view, or why it gave none, by address."""
        endpoints = self._connection.endpoints
        answers = await asyncio.gather(*[_ask(endpoint, timeout) for endpoint in endpoints])
        return {endpoint.address: answer for endpoint, answer in zip(endpoints, answers, strict=True)}


async def _ask(endpoint: Endpoint, timeout: float) -> ClusterInfo | HoldfastError:
    try:
        return to_cluster_info(await endpoint.unary(GET_STATUS, cluster_pb2.GetStatusRequest(), timeout))
    except grpc.aio.AioRpcError as failure:
        return await endpoint.explain(failure)


def to_topic_info(topic: topics_pb2.Topic) -> TopicInfo:
    """Convert a topic from its wire form."""
    limits: dict[str, Any] = {
        each.name: each.unit.from_wire(getattr(topic.limits, each.field)) for each in TOPIC_LIMITS
    }
    limits |= {
        "backlog": from_limits(topic.limits.backlog),
        "priority": priority_of(topic.limits.priority).word,
    }
    return TopicInfo(
        name=topic.name,
        partitions=topic.partitions,
        created_at=from_us(topic.created_at_us),
        partition_info=tuple(
            [
                PartitionInfo(
                    part.partition, part.start_offset, part.end_offset, part.bytes, part.removed_records
                )
                for part in topic.partition_info
            ]
        ),
        backlogs=from_backlogs(topic.backlogs),
        **limits,
    )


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
        configuration_index=status.configuration_index,
        flush_seconds=status.flush_seconds,
        needs_vacuum=status.needs_vacuum,
        level=max(status.level, 1),
        highest_level=max(status.highest_level, 1),
        level_blockers={blocker.node_id: blocker.reason for blocker in status.level_blockers},
        level_rises_at=from_us(status.level_rises_at_us) if status.level_rises_at_us else None,
    )

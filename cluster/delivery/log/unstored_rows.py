"""Keeps in memory the rows of plain groups that may not be stored at the first feature level.

A broker of release 0.1 refuses plain members of a group that has a definition. As long as one may lead, such
a group has none in the log: its definition, members and owners are in the leader's memory, laid over the
stored rows. Positions, acks and retries are stored as of any other group: the next leader goes on from them.
"""

from __future__ import annotations

from msgspec.structs import replace

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.log.group_rows import GroupRows, StoredFlow
from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.group_definition import Definition
from holdfast.storage.group_members import MemberRow
from holdfast.v1 import log_pb2


class UnstoredRows:
    """Holds one group's definition, members and owners in place of stored rows.

    Attributes:
        definition: of the group.
        generation: the log index of the last change made here.
    """

    def __init__(self, definition: Definition) -> None:
        self.definition = definition
        self.generation = 0
        self._members: dict[str, MemberRow] = {}
        # Each value holds the owner, and the generation in which it got the partition.
        self._owners: dict[PartitionKey, tuple[str, int]] = {}
        self._topics_seen: frozenset[int] = frozenset()
        #: This holds each partition's stored ``fence``, a number that each seek raises.
        self._fences: dict[PartitionKey, int] = {}

    def lay_over(self, stored: GroupRows | None, visible: int) -> GroupRows:
        """Return the group's rows as they would be if all of them were stored.

        Args:
            stored: the rows that are there, without a definition.
            visible: the log index up to which they are read.
        """
        if stored is None:
            stored = GroupRows(0, None, True, frozenset(), [], {})
        self._fences = {key: row.fence for key, row in stored.flows.items()}
        # If the last change is not visible in the store yet, the stored rows belong to the previous
        # generation.
        generation = self.generation if visible >= self.generation else self.generation - 1
        return GroupRows(
            max(generation, stored.generation),
            self.definition,
            True,
            self._topics_seen,
            sorted(self._members.items()),
            {key: self._owned(key, row) for key, row in stored.flows.items()},
        )

    def fence(self, key: PartitionKey) -> int:
        """Return the fence that the log expects on settles in a partition."""
        return self._fences.get(key, 0)

    def opening(self, op: log_pb2.ReshapeOp) -> bytes:
        """Encode the stored part of a change: the start offsets of new partitions."""
        offsets = [
            log_pb2.GroupOffset(topic_id=start.topic_id, partition=start.partition, offset=start.offset)
            for start in op.open
        ]
        return encode_op(log_pb2.Op(commit_offsets=log_pb2.CommitOffsetsOp(group=op.group, offsets=offsets)))

    def reshaped(self, op: log_pb2.ReshapeOp, index: int, time_us: int) -> None:
        """Apply a change whose stored part is in the log at ``index``."""
        self.generation = index
        for member in op.leave:
            self._members.pop(member, None)
        for row in op.join:
            self._members[row.id] = MemberRow(row.name, row.fixed, row.grace_ms, time_us)
        for owner in op.owners:
            self._owners[owner.topic_id, owner.partition] = owner.member, index
        self._topics_seen |= set(op.topics_seen)

    def _owned(self, key: PartitionKey, row: StoredFlow) -> StoredFlow:
        owner, since = self._owners.get(key, ("", 0))
        # The fence is the log index of the last change of owner or of the last seek, whichever came later.
        return replace(row, fence=max(since, row.fence), owner=owner if owner in self._members else "")

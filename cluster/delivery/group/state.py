"""A leader's copy of one group, which the parts of the group share."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from holdfast.cluster.delivery.group.context import GroupContext
from holdfast.cluster.delivery.group.partitions import GroupPartition, GroupPartitions
from holdfast.cluster.delivery.group.throughput import Throughput
from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.log.unstored_rows import UnstoredRows
from holdfast.cluster.delivery.membership.members import Members
from holdfast.cluster.delivery.membership.rebalance import Rebalance
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.cluster.group_definition import Definition, Ordering
from holdfast.errors import HoldfastError
from holdfast.storage.topics import TopicRow


class GroupState:
    """The definition, topics, partitions and members of a group.

    Args:
        name: of the group.
        around: what the broker provides.

    Attributes:
        generation: of its rows.
        defined: the group has a definition.
        created_us: when the group was made.
        implicit: it was defined for members that define nothing.
        unstored: what of it cannot be stored yet; None: all of it is.
        topics: the topics it reads, by id.
        holds_up_producers: one of them has a backlog limit: producers wait for stored acks then.
        topics_seen: ids of the topics it has met.
        missing: topics it names that are not there.
        broken: why it cannot be read as it is defined.
        gathering: it delivers nothing yet: a new leader waits for the members that may still work on what
            an earlier one handed them.
        rebalance_due: owners or members may have to change.
        throughput: records that members settle in a second.
        outdated: it was redefined so that its flows have to be of another kind; see ``LiveGroups``.
    """

    def __init__(self, name: str, context: GroupContext) -> None:
        self.name = name
        self.context = context
        self.generation = 0
        self.definition = Definition()
        self.defined = False
        self.created_us = 0
        self.implicit = False
        self.unstored: UnstoredRows | None = None
        self.topics: dict[int, TopicRow] = {}
        self.holds_up_producers = False
        self.topics_seen: frozenset[int] = frozenset()
        self.missing: tuple[str, ...] = ()
        self.broken: HoldfastError | None = None
        self.gathering = False
        self.partitions = GroupPartitions()
        self.members = Members(context.settings.rejoin)
        self.rebalance = Rebalance(name, self.members, context.settings.handover, self.read_by)
        self.rebalance_due = False
        self.outdated = False
        self.throughput = Throughput()

    @property
    def owned(self) -> bool:
        """Whether each partition has one owner, which alone is sent its records."""
        return self.definition.ordering == Ordering.PARTITION

    # -- who reads what -----------------------------------------------------

    def read_by(self, member: str) -> Collection[int] | None:
        """Give the ids of the topics that a member with a stream reads; None: all."""
        session = self.members.sessions.get(member)
        if session is None or all(session.hello.reads(row.name) for row in self.topics.values()):
            return None
        return [topic_id for topic_id, row in self.topics.items() if session.hello.reads(row.name)]

    def partitions_of(self, session: Session) -> Iterable[GroupPartition]:
        """Give the partitions that a member is sent records of."""
        if not self.owned:
            return self.partitions
        return [partition for partition in self.partitions if partition.owner == session.member]

    def sessions_of(self, partition: GroupPartition) -> Iterable[Session]:
        """Give the streams that are sent records of a partition."""
        if not self.owned:
            return [session for session in self.members.sessions.values() if session.welcomed]
        owner = self.members.sessions.get(partition.owner)
        return [] if owner is None else [owner]

    # -- partitions ---------------------------------------------------------

    def add(self, key: PartitionKey) -> GroupPartition | None:
        """Begin to read a partition; None: its topic is not the group's."""
        topic = self.topics.get(key[0])
        known = self.partitions.get(key)
        if topic is None or known is not None:
            return known
        partition = self.partitions.add(key, topic.name, self.definition)
        self.context.readers.setdefault(key, {})[self.name] = None
        return partition

    def remove(self, key: PartitionKey) -> None:
        """Stop reading a partition."""
        self.partitions.remove(key)
        readers = self.context.readers
        names = readers.get(key, {})
        names.pop(self.name, None)
        if not names:
            readers.pop(key, None)

    def give(self, partition: GroupPartition, owner: str) -> None:
        """Give a partition another owner, or another number under the same: both are to be told."""
        before = partition.owner
        self.partitions.give(partition, owner)
        for member in (before, owner):
            session = self.members.sessions.get(member)
            if session is not None:
                session.assignment_due = True

    def reassign(self) -> None:
        """Have every member told anew what it reads."""
        for session in self.members.sessions.values():
            session.assignment_due = True

    def fence_of(self, partition: GroupPartition) -> int:
        """Give the fence under which the log takes what is settled in a partition."""
        return partition.flow.fence if self.unstored is None else self.unstored.fence(partition.key)

    def keep(self, session: Session, *, keeps: bool) -> None:
        """Have a member's partitions wait for its word before they move, or not; except those asked for."""
        if self.owned:
            for partition in self.partitions:
                if partition.owner == session.member and (
                    not keeps or partition.key not in self.rebalance.draining
                ):
                    partition.kept = keeps

"""Turns joins, leaves and hand-overs into log entries, one ReshapeOp of a group at a time.

Changes that come while an operation is in flight go with the next one.

A partition that is to move away from a connected member *drains* first: the member is told, is sent no more
of its records, and finishes those it has. The partition moves when it has no leases left and its owner has
confirmed (if it asked to, see ``Hello.lets_go``), or when the hand-over times out. A partition without an
owner moves at once, and so does one that needs neither draining nor confirmation.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.membership.assignment import assign
from holdfast.cluster.delivery.membership.members import Members
from holdfast.cluster.delivery.membership.sticky_assignor import share_out
from holdfast.v1 import log_pb2


class Owned(Protocol):
    """Describes the parts of a partition that a rebalance uses."""

    @property
    def owner(self) -> str: ...

    @property
    def held(self) -> bool:
        """Tell whether the partition has leased records, or its owner has yet to let go of it."""
        ...


@dataclass(eq=False, slots=True)
class Reshape:
    """Holds the operation in flight, and its encoded form."""

    op: log_pb2.ReshapeOp
    framed: bytes


class Rebalance:
    """Plans the changes of one group's members and partition owners.

    Args:
        group: the group's name.
        members: its sessions and seats.
        within: how long a member may take to finish its records of a partition that moves, in seconds.
        reads: the ids of the topics that a member with a stream reads, or None if it reads all.
    """

    def __init__(
        self,
        group: str,
        members: Members,
        within: float,
        reads: Callable[[str], Collection[int] | None] = lambda member: None,
    ) -> None:
        self.in_flight: Reshape | None = None
        #: The operation in flight changes the owners of these partitions.
        self.moving: frozenset[PartitionKey] = frozenset()
        #: The operation in flight removes these members. If one of them reconnects now, it joins as a new
        #: member.
        self.leaving: frozenset[str] = frozenset()
        #: Maps each partition that has to move to the deadline of its hand-over.
        self.draining: dict[PartitionKey, float] = {}
        self._group = group
        self.members = members
        self._reads = reads
        self.within = within
        self._targets: dict[PartitionKey, str] = {}
        self._worked_out_for: object = None
        #: The last ``collect`` had to leave out a partition that should move.
        self.held_up = False

    def review(
        self, now: float, partitions: Sequence[PartitionKey], flows: Mapping[PartitionKey, Owned]
    ) -> tuple[list[PartitionKey], list[PartitionKey]]:
        """Compute the target owner of each partition, and start draining those that have to move.

        Targets change when members or partitions do, not when a hand-over is done: so a
        member that was asked for one partition is not asked for another instead.

        Returns:
            The partitions that their owners must release, and those that the owners may keep after all.
        """
        members = self.members_after()
        reads = {member: self._reads(member) for member in sorted(members)}
        choosy = {member: frozenset(topics) for member, topics in reads.items() if topics is not None}
        basis = (members, tuple(partitions), choosy)
        if basis != self._worked_out_for:
            self._worked_out_for = basis
            owners = {key: flows[key].owner for key in partitions if key in flows}
            self._targets = (
                self._share_by_topics(reads, partitions, owners)
                if choosy
                else share_out(members, partitions, owners)
            )
        asked: list[PartitionKey] = []
        for key, target in self._targets.items():
            flow = flows.get(key)
            if flow is None or flow.owner == target or not flow.owner or key in self.draining:
                continue
            if flow.held and self._has_open_stream(flow.owner):
                self.draining[key] = now + self.within
                asked.append(key)
        kept = [
            key
            for key in self.draining
            if key not in flows or self._targets.get(key, flows[key].owner) == flows[key].owner
        ]
        for key in kept:
            del self.draining[key]
        return asked, kept

    def collect(
        self,
        now: float,
        generation: int,
        flows: Mapping[PartitionKey, Owned],
        concerned: Callable[[PartitionKey], bool],
        opens: Iterable[log_pb2.FlowStart],
        topics_seen: Iterable[int],
    ) -> Reshape | None:
        """Build one operation from all changes that are possible now; None if there are none.

        Args:
            generation: the generation of the leader's copy of the group.
            concerned: tells whether a settle of a partition is in flight under its present fence.
            opens: partitions without a position, and where they start.
            topics_seen: topics the group meets for the first time.
        """
        if self.in_flight is not None:
            return None
        joins, leaves = self.members.wanted()
        op = log_pb2.ReshapeOp(
            group=self._group,
            expected=generation,
            join=joins,
            leave=leaves,
            open=opens,
            topics_seen=topics_seen,
        )
        self.held_up = False
        opened = {(start.topic_id, start.partition) for start in op.open}
        members = self.members_after()
        for key, target in self._targets.items():
            flow = flows.get(key)
            if flow is None:
                ready = key in opened
            elif flow.owner == target:
                continue
            else:
                ready = not concerned(key) and self._may_go(key, flow, members, now)
            if ready:
                op.owners.add(topic_id=key[0], partition=key[1], member=target)
            else:
                self.held_up = True
        if not (op.join or op.leave or op.owners or op.open or op.topics_seen):
            return None
        self.moving = frozenset((owner.topic_id, owner.partition) for owner in op.owners)
        self.leaving = frozenset(op.leave)
        self.in_flight = Reshape(op, encode_op(log_pb2.Op(reshape=op)))
        return self.in_flight

    def ended(self) -> log_pb2.ReshapeOp:
        """Clear the operation in flight once it is answered, whatever the outcome, and return it."""
        it, self.in_flight = self.in_flight, None
        if it is None:
            raise ValueError("no operation is in flight")
        self.moving, self.leaving = frozenset(), frozenset()
        return it.op

    def given(self, key: PartitionKey) -> None:
        """Stop draining a partition that has a new alias, because the request for it has named the old one.

        If the partition still has to move, as after a seek, the next ``review`` asks its owner again.
        """
        self.draining.pop(key, None)

    def reset(self) -> None:
        """Have the next ``review`` compute the targets again, after the rows were reloaded."""
        self._worked_out_for = None

    def next_time(self, now: float) -> float | None:
        """Return the next hand-over deadline after ``now``; overdue ones wait for an answer of the log."""
        if not self.draining:
            return None
        return min((at for at in self.draining.values() if at > now), default=None)

    def _share_by_topics(
        self,
        reads: Mapping[str, Collection[int] | None],
        partitions: Sequence[PartitionKey],
        owners: Mapping[PartitionKey, str],
    ) -> dict[PartitionKey, str]:
        """Share partitions out among members that read different topics."""
        counts = Counter(topic for topic, _ in partitions)
        wanted: dict[str, Collection[int]] = {}
        for member, topics in reads.items():
            if topics is not None:
                wanted[member] = topics
            elif member in self.members.sessions:
                wanted[member] = counts.keys()
            else:  # The member is away, so only its partitions show its topics.
                wanted[member] = {key[0] for key, owner in owners.items() if owner == member}
        return assign(wanted, counts, {key: owner for key, owner in owners.items() if owner})

    def _may_go(self, key: PartitionKey, flow: Owned, members: frozenset[str], now: float) -> bool:
        if flow.owner not in members:
            return True
        if self.members.awaits(flow.owner):
            return False  # Wait for the owner, which alone knows which records an earlier leader sent it.
        session = self.members.sessions.get(flow.owner)
        if session is not None and not session.hello.protocol:
            # Move at once, because a client of protocol 0 cannot be asked to release a partition.
            return True
        if not flow.held:
            return True
        at = self.draining.get(key)
        return at is not None and now >= at

    def _has_open_stream(self, member: str) -> bool:
        session = self.members.sessions.get(member)
        return session is not None and session.ended is None

    def members_after(self) -> frozenset[str]:
        """Return the members that the group will have after the next change."""
        joins, leaves = self.members.wanted()
        return frozenset(self.members.seats.keys() - leaves | {row.id for row in joins})

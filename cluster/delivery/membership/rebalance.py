"""From joins, leaves and hand-overs to entries: one ReshapeOp of a group in flight takes all that waits.

No timer gathers them: those that come while an operation is in flight go with the next one.

A partition that is to move from a member whose stream is there *drains* first: the member is told, is
sent nothing more of it and ends what runs. It moves when nothing of it is leased any more, and a member
that wants to be asked has let go of it, or when the time for that is over. What nobody owns moves at once,
and so does what nothing is leased of and nobody wants to be asked for.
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
    """What is looked at of a partition."""

    @property
    def owner(self) -> str: ...

    @property
    def held(self) -> bool:
        """Records of it are with a member, or its owner has not let go of it."""
        ...


@dataclass(eq=False, slots=True)
class Reshape:
    """One operation in flight, and the same framed."""

    op: log_pb2.ReshapeOp
    framed: bytes


class Rebalance:
    """How one group's members and owners are to change.

    Args:
        group: its name.
        members: who is there.
        within: how long a member may take to end what runs in a partition that moves, in seconds.
        reads: the ids of the topics that a member with a stream reads; None: all.
    """

    def __init__(
        self,
        group: str,
        members: Members,
        within: float,
        reads: Callable[[str], Collection[int] | None] = lambda member: None,
    ) -> None:
        self.in_flight: Reshape | None = None
        #: Partitions whose owner is changed by the operation in flight.
        self.moving: frozenset[PartitionKey] = frozenset()
        #: Members who are let go by the operation in flight: who comes back now comes anew.
        self.leaving: frozenset[str] = frozenset()
        #: Partitions that are to move, and by when they do at the latest.
        self.draining: dict[PartitionKey, float] = {}
        self._group = group
        self.members = members
        self._reads = reads
        self.within = within
        self._targets: dict[PartitionKey, str] = {}
        self._worked_out_for: object = None
        #: Something that should move could not, when it was looked at last.
        self.held_up = False

    def review(
        self, now: float, partitions: Sequence[PartitionKey], flows: Mapping[PartitionKey, Owned]
    ) -> tuple[list[PartitionKey], list[PartitionKey]]:
        """Work out who should own what, and let go what has to move.

        Targets change when members or partitions do, not when a hand-over is done: so a
        member that was asked for one partition is not asked for another instead.

        Returns:
            Partitions their owners are to be told to let go; those they may keep after all.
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
            if flow.held and self._tellable(flow.owner):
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
        """Everything that may change now as one operation; None when there is nothing.

        Args:
            generation: of the group's rows as they are known here.
            concerned: whether what is settled in a partition is on its way under its present fence.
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
        """The operation in flight is answered, one way or another."""
        it, self.in_flight = self.in_flight, None
        if it is None:
            raise ValueError("no operation is in flight")
        self.moving, self.leaving = frozenset(), frozenset()
        return it.op

    def changed(self, op: log_pb2.ReshapeOp) -> None:
        """It was applied."""
        for owner in op.owners:
            self.draining.pop((owner.topic_id, owner.partition), None)

    def reset(self) -> None:
        """The rows were read anew: nothing that was worked out holds."""
        self._worked_out_for = None

    def next_time(self, now: float) -> float | None:
        """When the next hand-over's time is over; what is over already waits for an answer."""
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
            else:  # it is away, and nobody knows more of it than what it owns
                wanted[member] = {key[0] for key, owner in owners.items() if owner == member}
        return assign(wanted, counts, {key: owner for key, owner in owners.items() if owner})

    def _may_go(self, key: PartitionKey, flow: Owned, members: frozenset[str], now: float) -> bool:
        if flow.owner not in members:
            return True
        if self.members.awaits(flow.owner):
            return False  # what an earlier leader handed it is known only to itself
        session = self.members.sessions.get(flow.owner)
        if session is not None and not session.hello.protocol:
            return True  # it cannot be asked to let go
        if not flow.held:
            return True
        at = self.draining.get(key)
        return at is not None and now >= at

    def _tellable(self, member: str) -> bool:
        session = self.members.sessions.get(member)
        return session is not None and session.ended is None

    def members_after(self) -> frozenset[str]:
        """Give the members that the group will have after the next change."""
        joins, leaves = self.members.wanted()
        return frozenset(self.members.seats.keys() - leaves | {row.id for row in joins})

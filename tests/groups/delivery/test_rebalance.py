"""One ReshapeOp in flight; what moves from a living member drains first."""

from __future__ import annotations

from dataclasses import dataclass

from holdfast.cluster.commands import check_op
from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.membership.hello import Hello
from holdfast.cluster.delivery.membership.members import Members
from holdfast.cluster.delivery.membership.rebalance import Rebalance, Reshape
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.v1 import log_pb2

REJOIN, WITHIN = 1.5, 30.0
P: list[PartitionKey] = [(1, n) for n in range(4)]


@dataclass
class Flow:
    owner: str = ""
    held: bool = False


class RebalancingGroup:
    """A group whose operations are applied at once when told so."""

    def __init__(self) -> None:
        self.members = Members(REJOIN)
        self.rebalance = Rebalance("g", self.members, WITHIN)
        self.flows: dict[PartitionKey, Flow] = {}
        self.now = 0.0
        self.concerned: set[PartitionKey] = set()
        self.sessions: dict[str, Session] = {}

    def join(self, *members: str, grace_ms: int | None = None) -> None:
        for member in members:
            hello = Hello(group="g", member=member, grace_ms=grace_ms)
            self.sessions[member] = Session("s", hello, self.now, lambda: None)
            self.members.arrive(self.sessions[member])

    def leave(self, member: str, *, orderly: bool = True) -> None:
        self.members.depart(self.sessions.pop(member), self.now, orderly=orderly)

    def review(self) -> tuple[list[PartitionKey], list[PartitionKey]]:
        return self.rebalance.review(self.now, P, self.flows)

    def collect(self) -> Reshape | None:
        opens = [log_pb2.FlowStart(topic_id=t, partition=n) for t, n in P if (t, n) not in self.flows]
        return self.rebalance.collect(self.now, 5, self.flows, self.concerned.__contains__, opens, [])

    def apply(self) -> None:
        op = self.rebalance.ended()
        self.members.changed(op.join, op.leave, self.now)
        for start in op.open:
            self.flows[start.topic_id, start.partition] = Flow()
        for owner in op.owners:
            self.flows[owner.topic_id, owner.partition].owner = owner.member
        for owner in op.owners:
            self.rebalance.given((owner.topic_id, owner.partition))

    def change(self) -> log_pb2.ReshapeOp:
        """Everything that may change now does."""
        self.review()
        it = self.collect()
        assert it is not None
        self.apply()
        return it.op

    def owners(self) -> str:
        return "".join(self.flows[key].owner or "-" for key in P)


def test_the_first_member_opens_and_owns_all_partitions() -> None:
    world = RebalancingGroup()
    world.join("a")
    op = world.change()
    assert op.expected == 5
    assert [row.id for row in op.join] == ["a"]
    assert len(op.open) == 4
    assert world.owners() == "aaaa"
    world.review()
    assert world.collect() is None


def test_joins_during_a_reshape_go_into_the_next_one() -> None:
    world = RebalancingGroup()
    world.join("a")
    world.review()
    first = world.collect()
    assert first is not None
    assert check_op(first.framed).reshape == first.op
    world.join("b", "c")
    world.review()
    assert world.collect() is None
    world.apply()
    assert world.owners() == "aaaa"
    op = world.change()
    assert [row.id for row in op.join] == ["b", "c"]
    assert sorted(world.owners()) == sorted("aabc")


def test_partitions_without_leases_move_at_once() -> None:
    world = RebalancingGroup()
    world.join("a")
    world.change()
    world.join("b")
    assert world.review() == ([], [])
    world.change()
    assert world.owners() == "aabb"


def test_a_partition_drains_before_it_moves() -> None:
    world = RebalancingGroup()
    world.join("a")
    world.change()
    for flow in world.flows.values():
        flow.held = True
    world.join("b")
    assert world.review() == ([(1, 2), (1, 3)], [])
    assert set(world.rebalance.draining) == {(1, 2), (1, 3)}
    op = world.change()
    assert [row.id for row in op.join] == ["b"]
    assert not op.owners
    world.flows[1, 3].held = False
    op = world.change()
    assert [(o.partition, o.member) for o in op.owners] == [(3, "b")]
    assert world.owners() == "aaab"
    assert world.review() == ([], [])
    assert world.collect() is None
    world.now = WITHIN  # it never ends: it moves all the same
    assert world.rebalance.next_time(0.0) == WITHIN
    world.change()
    assert world.owners() == "aabb"
    assert not world.rebalance.draining
    assert world.rebalance.next_time(0.0) is None


def test_a_finished_hand_over_does_not_change_a_pending_one() -> None:
    """Two members each give up a partition. When one is done, the other's revocation stays the same."""
    world = RebalancingGroup()
    world.join("a", "b")
    world.change()
    for flow in world.flows.values():
        flow.held = True
    world.join("c", "d")
    asked, _ = world.review()
    assert len(asked) == 2
    world.change()
    world.flows[asked[0]].held = False
    world.change()
    assert world.review() == ([], [])
    assert set(world.rebalance.draining) == {asked[1]}


def test_a_withdrawn_revocation_is_reported_to_the_owner() -> None:
    world = RebalancingGroup()
    world.join("a")
    world.change()
    for flow in world.flows.values():
        flow.held = True
    world.join("b")
    world.change()
    world.leave("b")
    asked, kept = world.review()
    assert (asked, sorted(kept)) == ([], [(1, 2), (1, 3)])
    op = world.change()
    assert list(op.leave) == ["b"]
    assert not op.owners
    assert world.owners() == "aaaa"


def test_a_settlement_in_flight_delays_only_its_own_partition() -> None:
    world = RebalancingGroup()
    world.join("a")
    world.change()
    world.concerned = {(1, 3)}
    world.join("b")
    op = world.change()
    assert [o.partition for o in op.owners] == [2]
    world.concerned = set()
    op = world.change()
    assert [o.partition for o in op.owners] == [3]


def test_partitions_of_a_departed_member_move_at_once() -> None:
    world = RebalancingGroup()
    world.join("a", "b")
    world.change()
    for flow in world.flows.values():
        flow.held = True
    world.leave("b")
    op = world.change()
    assert list(op.leave) == ["b"]
    assert len(op.owners) == 2
    assert world.owners() == "aaaa"


def test_a_disconnected_member_keeps_its_partitions_until_the_rejoin_time() -> None:
    world = RebalancingGroup()
    world.join("a", "b")
    world.change()
    before = world.owners()
    world.leave("b", orderly=False)
    world.review()
    assert world.collect() is None
    world.now += REJOIN
    world.members.tick(world.now)
    op = world.change()
    assert list(op.leave) == ["b"]
    assert world.owners() == "aaaa" != before


def test_partitions_of_a_disconnected_static_member_move_only_after_the_rejoin_time() -> None:
    """The leader cannot ask the member, and may not know which records the member holds."""
    world = RebalancingGroup()
    world.join("a", grace_ms=60_000)
    world.change()
    world.leave("a", orderly=False)
    world.join("b")
    assert world.review() == ([], [])
    world.change()
    assert world.owners() == "aaaa"
    assert world.rebalance.held_up
    world.now += REJOIN
    world.members.tick(world.now)
    world.change()
    assert world.owners() == "aabb"


def test_partitions_count_as_moving_until_the_reshape_is_applied() -> None:
    world = RebalancingGroup()
    world.join("a")
    world.review()
    world.collect()
    assert world.rebalance.moving == set(P)
    world.apply()
    assert not world.rebalance.moving


def test_a_refused_operation_is_worked_out_anew() -> None:
    world = RebalancingGroup()
    world.join("a")
    world.review()
    first = world.collect()
    assert first is not None
    world.rebalance.ended()
    world.review()
    again = world.collect()
    assert again is not None
    assert again.op == first.op

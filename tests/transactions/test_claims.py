"""Records that transactions under way consume, over the real state machine."""

from __future__ import annotations

from typing import Any

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.group.outcomes.claims import Claim
from holdfast.cluster.results import AnyRows
from holdfast.errors import (
    AlreadySettledError,
    DeadlineExceededError,
    FencedError,
    HoldfastError,
    InternalError,
    InvalidArgumentError,
    LeaseExpiredError,
    NotDeliveredError,
    OutcomeUnknownError,
    RecordTooLargeError,
)
from holdfast.storage import flows
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.claims_kit import commit, consumed
from tests.support.live_kit import GROUP, Client, Place, World, definition

PARTITION, KEY, NONE = bus_pb2.ORDERING_PARTITION, bus_pb2.ORDERING_KEY, bus_pb2.ORDERING_NONE
ONCE = bus_pb2.SEMANTICS_EXACTLY_ONCE
A, B, C = ("t", 0, 0), ("t", 0, 1), ("t", 0, 2)


def joined(world: World, *members: str, ordering: int = KEY, **fields: Any) -> list[Client]:
    clients = [
        Client(world, name, definition=definition(ordering=ordering, semantics=ONCE, **fields))
        for name in members
    ]
    world.run()
    return clients


def one(ordering: int = KEY, *keys: bytes) -> tuple[World, Client]:
    world = World({"t": 1})
    (client,) = joined(world, "a", ordering=ordering)
    world.publish("t", 0, *(keys or (b"k1", b"k2", b"k3")))
    world.run()
    return world, client


def consume_by_place(world: World, place: Place) -> None:
    """Somebody without a session does, through another node."""
    topic, partition, offset = place
    topic_id = world.topics[topic]
    fence = world.read(lambda reader: flows.read(reader, GROUP, topic_id, partition)).fence
    op = log_pb2.TransactOp(transaction_id=b"by place........", keep_ms=60_000, unleased=True)
    op.consume.add(group=GROUP).flows.add(
        topic_id=topic_id, partition=partition, fence=fence, base=offset, runs=[0, 1]
    )
    world.do(encode_op(log_pb2.Op(transact=op)))
    world.leader.changed([AnyRows(GROUP)], world.index)


def decide(world: World, claim: Claim, error: HoldfastError | None) -> None:
    world.leader.decided(claim, error, world.index)
    world.run()


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
def test_committed_records_stay_settled_under_a_new_leader(ordering: int) -> None:
    world, a = one(ordering)
    claim = world.leader.claim(consumed(a, A, B))
    flow = claim.settle.flows[0]
    assert (claim.settle.group, flow.base, list(flow.runs)) == (GROUP, 0, [0, 2])
    assert commit(world, claim) is None
    decide(world, claim, None)
    assert world.settled() == {0, 1}
    world.settle_down()
    assert [o.offset for c in a.got("committed") for o in c.offsets] == [2]
    assert a.seen == [A, B, C]
    with pytest.raises(AlreadySettledError) as caught:
        world.leader.claim(consumed(a, B))
    assert caught.value.metadata["offset"] == "1"
    world.lead()
    a.connect([C])
    world.advance(5)
    assert a.seen == [A, B, C], "nothing of it comes again from another leader"


def test_the_next_record_of_a_key_waits_for_the_commit() -> None:
    world, a = one(KEY, b"k", b"k", b"other")
    assert a.seen == [A, C]
    claim = world.leader.claim(consumed(a, A))
    assert commit(world, claim) is None
    world.advance(1)
    assert a.seen == [A, C]
    decide(world, claim, None)
    assert a.seen == [A, C, B]


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
def test_a_refused_transaction_leaves_the_records_with_their_member(ordering: int) -> None:
    world, a = one(ordering)
    claim = world.leader.claim(consumed(a, A, C))
    decide(world, claim, RecordTooLargeError("not like this"))
    world.advance(1)
    assert a.seen == [A, B, C]
    again = world.leader.claim(consumed(a, A, B, C))
    assert commit(world, again) is None
    decide(world, again, None)
    assert world.settled() == {0, 1, 2}


@pytest.mark.parametrize("applied", [False, True])
@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
def test_an_unknown_outcome_is_decided_by_the_log(ordering: int, applied: bool) -> None:
    world, a = one(ordering)
    claim = world.leader.claim(consumed(a, A, B))
    if applied:
        assert commit(world, claim) is None
    world.leader.decided(claim, OutcomeUnknownError("who knows"), world.index)
    assert [op.WhichOneof("op") for op in world.proposed[-1:]] == ["settle"], "a fence"
    world.run()
    assert world.settled() == ({0, 1} if applied else set())
    if applied:
        with pytest.raises(AlreadySettledError):
            world.leader.claim(consumed(a, A))
    else:
        again = world.leader.claim(consumed(a, A, B))
        assert commit(world, again, 2) is None
        decide(world, again, None)
    world.advance(1)
    assert a.seen == [A, B, C]
    assert world.settled() == {0, 1}


@pytest.mark.parametrize("error", [OutcomeUnknownError, DeadlineExceededError, InternalError])
def test_the_records_of_a_transaction_that_may_still_commit_go_to_nobody_else(
    error: type[HoldfastError],
) -> None:
    world, a = one(KEY, b"k")
    (b,) = joined(world, "b")
    claim = world.leader.claim(consumed(a, A))
    world.leader.decided(claim, error("no answer"), world.index)
    assert commit(world, claim) is None
    a.disconnect(orderly=True)
    world.advance(5)
    assert (b.seen, world.settled()) == ([], {0})


@pytest.mark.parametrize("ordering", [KEY, NONE])
def test_one_settled_record_does_not_prove_that_a_transaction_committed(ordering: int) -> None:
    world, a = one(ordering)
    claim = world.leader.claim(consumed(a, A, B))
    settle = log_pb2.SettleOp(group=GROUP)
    settle.flows.add().CopyFrom(claim.settle.flows[0])
    settle.flows[0].runs[:] = [0, 1]
    world.do(encode_op(log_pb2.Op(settle=settle)))  # an earlier leader knew of it, this one does not
    assert isinstance(commit(world, claim), AlreadySettledError)
    world.leader.decided(claim, OutcomeUnknownError("the answer is lost"), world.index)
    world.run()
    world.settle_down()
    assert world.settled() == {0}
    again = world.leader.claim(consumed(a, B))
    assert commit(world, again, 2) is None


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
def test_a_fence_does_not_decide_transactions_proposed_after_it(ordering: int) -> None:
    world, a = one(ordering)
    first, second = (world.leader.claim(consumed(a, place)) for place in (A, B))
    world.leader.decided(first, OutcomeUnknownError("who knows"), world.index)
    assert len(world.queue) == 1, "the fence"
    world.leader.decided(second, OutcomeUnknownError("who knows"), world.index)
    world.step()
    assert commit(world, second) is None, "it comes behind the fence"
    world.run()
    assert world.settled() == {1}
    world.leader.claim(consumed(a, A))
    with pytest.raises(AlreadySettledError):
        world.leader.claim(consumed(a, B))
    a.nack(C)
    world.settle_down()
    assert list(world.retries()) == [2], "the group goes on"


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
def test_a_seek_redelivers_the_records_of_a_committed_transaction(ordering: int) -> None:
    world, a = one(ordering)
    claim = world.leader.claim(consumed(a, A))
    assert commit(world, claim) is None
    world.show_at_once = False
    world.seek("t", 0, 0)
    world.leader.decided(claim, OutcomeUnknownError("the answer is lost"), world.index)
    world.show_at_once = True
    world.run()
    assert a.seen[:4] == [A, B, C, A]


@pytest.mark.parametrize("refused_first", [False, True])
def test_a_seek_that_fails_a_transaction_leaves_its_key_with_the_member(refused_first: bool) -> None:
    world, a = one(KEY, b"k1")
    (b,) = joined(world, "b")
    claim = world.leader.claim(consumed(a, A))
    world.show_at_once = not refused_first
    world.seek("t", 0, 0)
    error = commit(world, claim)
    assert isinstance(error, FencedError)
    decide(world, claim, error)
    world.show_at_once = True
    world.show()
    world.run()
    assert (a.seen, b.seen) == ([A], []), "the handler that began the transaction is still running"
    a.nack(A, bus_pb2.NACK_KIND_RELEASE)
    world.run()
    assert a.seen + b.seen == [A, A]


@pytest.mark.parametrize("ordering", [KEY, NONE])
def test_an_undecided_transaction_keeps_its_leases(ordering: int) -> None:
    world = World({"t": 1})
    a, b = joined(world, "a", "b", ordering=ordering)
    world.publish("t", 0, b"k1")
    world.run()
    owner, other = (a, b) if a.handed else (b, a)
    message = consumed(owner, A)
    claim = world.leader.claim(message)
    with pytest.raises(LeaseExpiredError):
        world.leader.claim(message)
    owner.nack(A)
    world.settle_down()
    assert [refused[0][2] for refused in owner.settled().values()] == ["LEASE_EXPIRED"]
    for _ in range(20):
        world.advance(5)
        other.beat()
    owner.disconnect()
    world.advance(5)
    assert other.seen == []
    assert world.retries() == {}, "nobody is charged for it"
    decide(world, claim, RecordTooLargeError("not like this"))
    assert other.seen == [A], "its member is gone"
    again = world.leader.claim(consumed(other, A))
    assert commit(world, again) is None
    other.disconnect(orderly=True)
    world.advance(5)
    decide(world, again, None)
    world.settle_down()
    assert world.settled() == {0}


def test_a_group_stays_loaded_during_a_transaction() -> None:
    world, a = one(NONE)
    claim = world.leader.claim(consumed(a, A))
    a.disconnect(orderly=True)
    world.advance(60)
    assert GROUP in world.leader.groups
    decide(world, claim, OutcomeUnknownError("who knows"))
    world.advance(1)
    assert GROUP not in world.leader.groups


def test_a_new_owner_waits_for_the_previous_owners_transaction() -> None:
    world, a = one(PARTITION)
    claim = world.leader.claim(consumed(a, A))
    a.disconnect(orderly=True)
    (b,) = joined(world, "b", ordering=PARTITION)
    world.advance(5)
    assert world.owners() == {0: "b"}
    assert b.seen == []
    error = commit(world, claim)
    assert isinstance(error, FencedError)
    decide(world, claim, error)
    assert b.seen == [A, B, C]


def test_a_partition_that_moves_during_a_transaction_redelivers_all_its_records() -> None:
    world = World({"t": 2})
    (a,) = joined(world, "a", ordering=PARTITION)
    for partition in (0, 1):
        world.publish("t", partition, b"", b"", b"")
    world.run()
    (b,) = joined(world, "b", ordering=PARTITION)
    ((_, moving),) = a.revoked()
    while not world.queue:  # until the time to let go of it is over
        world.advance(0.5, running=False)
        a.beat()
        b.beat()
    claim = world.leader.claim(consumed(a, ("t", moving, 0)))
    world.run()
    assert world.owners()[moving] == "b"
    error = commit(world, claim)
    assert isinstance(error, FencedError)
    decide(world, claim, error)
    assert b.seen == [("t", moving, offset) for offset in range(3)]


def test_the_leader_learns_that_another_transaction_settled_a_record() -> None:
    """Another node consumed the record by position. The leader learns of that from the refusal."""
    world, a = one(NONE)
    claim = world.leader.claim(consumed(a, A))
    assert commit(world, claim, 7) is None  # somebody else's, in effect
    error = commit(world, claim, 8)
    assert isinstance(error, AlreadySettledError)
    decide(world, claim, error)
    with pytest.raises((AlreadySettledError, LeaseExpiredError)):
        world.leader.claim(consumed(a, A))
    other = world.leader.claim(consumed(a, B))
    assert commit(world, other, 9) is None
    decide(world, other, None)
    world.settle_down()
    assert world.floor() == 2


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
def test_a_record_consumed_by_position_is_not_delivered(ordering: int) -> None:
    world = World({"t": 1})
    (a,) = joined(world, "a", ordering=ordering)
    assert a.session is not None
    world.leader.pause(a.session, paused=True)
    world.publish("t", 0, b"k1", b"k2", b"k3")
    consume_by_place(world, B)
    world.leader.pause(a.session, paused=False)
    world.leader.credit(a.session, 10)
    world.run()
    assert a.seen == [A, C]


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
def test_a_renounced_claim_is_redelivered(ordering: int) -> None:
    world, a = one(ordering)
    claim = world.leader.claim(consumed(a, A))
    claim.renounced = True
    decide(world, claim, AlreadySettledError("by an earlier call, before the group was sought"))
    assert a.seen[:4] == [A, B, C, A]


@pytest.mark.parametrize("settled", [False, True])
def test_in_order_nothing_overtakes_a_record_whose_transaction_is_not_decided(settled: bool) -> None:
    """Its member has let go of it, or of one before it that was settled otherwise by then."""
    world, a = one(PARTITION)
    claim = world.leader.claim(consumed(a, B))
    if settled:
        consume_by_place(world, A)
    a.nack(A if settled else B)
    world.settle_down()
    assert a.seen == [A, B, C]
    decide(world, claim, RecordTooLargeError("not like this"))
    assert a.seen == [A, B, C, B, C]


def test_a_claim_on_several_partitions_is_all_or_nothing() -> None:
    world = World({"t": 2})
    (a,) = joined(world, "a", ordering=NONE)
    for partition in (0, 1):
        world.publish("t", partition, b"", b"")
    world.run()
    here, there = ("t", 0, 0), ("t", 1, 0)
    message = consumed(a, here, there)
    message.offsets[1].lease = 99
    with pytest.raises(NotDeliveredError) as caught:
        world.leader.claim(message)
    assert caught.value.metadata == {"group": GROUP, "topic": "t", "partition": "1", "offset": "0"}
    claim = world.leader.claim(consumed(a, there, here, ("t", 1, 1)))
    assert [(f.partition, f.base, list(f.runs)) for f in claim.settle.flows] == [
        (1, 0, [0, 2]),
        (0, 0, [0, 1]),
    ]
    assert commit(world, claim) is None
    decide(world, claim, None)
    assert (world.settled(partition=0), world.settled(partition=1)) == ({0}, {0, 1})


def test_a_cumulative_claim_consumes_all_earlier_offsets() -> None:
    world, a = one(PARTITION)
    message = consumed(a, A, base=2, lease=0, runs=[], cumulative=True)
    claim = world.leader.claim(message)
    assert list(claim.settle.flows[0].runs) == [0, 2]
    assert claim.settle.flows[0].fence > 0
    assert commit(world, claim) is None
    decide(world, claim, None)
    assert world.floor() == 2
    with pytest.raises(InvalidArgumentError):
        world.leader.claim(message)
    other, b = one(KEY)
    with pytest.raises(InvalidArgumentError):
        other.leader.claim(consumed(b, A, base=2, lease=0, runs=[], cumulative=True))


def test_a_claim_on_undelivered_records_is_refused() -> None:
    world, a = one(NONE)
    message = consumed(a, A)
    for change in ({"session": "1.99"}, {"group": "other"}):
        wrong = bus_pb2.Consumed()
        wrong.CopyFrom(message)
        for name, value in change.items():
            setattr(wrong, name, value)
        with pytest.raises(NotDeliveredError):
            world.leader.claim(wrong)
    for field, value in (("slot", 9), ("base", 50), ("lease", 9)):
        with pytest.raises(NotDeliveredError):
            world.leader.claim(consumed(a, A, **{field: value}))
    with pytest.raises(InvalidArgumentError):
        world.leader.claim(consumed(a, A, runs=[0]))
    with pytest.raises(InvalidArgumentError):
        world.leader.claim(consumed(a, A, runs=[]))
    a.disconnect()
    with pytest.raises(NotDeliveredError):
        world.leader.claim(message)


def test_a_leave_waits_for_the_members_transaction() -> None:
    world, a = one(NONE)
    claim = world.leader.claim(consumed(a, A))
    session = a.session
    assert session is not None
    world.leader.say_goodbye(session)
    assert session.unsettled == 1
    assert commit(world, claim) is None
    decide(world, claim, None)
    assert session.unsettled == 0


@pytest.mark.parametrize("known", [True, False])
@pytest.mark.parametrize("applied", [True, False])
def test_a_transaction_in_flight_survives_a_reload_of_its_group(applied: bool, known: bool) -> None:
    world, a = one()
    claim = world.leader.claim(consumed(a, A))
    ended = consumed(a, B)
    world.mislead()
    world.advance(1)
    with pytest.raises(NotDeliveredError):
        world.leader.claim(ended)
    error = commit(world, claim) if applied else RecordTooLargeError("no")
    decide(world, claim, error if known else OutcomeUnknownError("lost"))
    a.seen.clear()
    a.connect()
    world.advance(1)
    assert a.seen == ([B, C] if applied else [A, B, C])


@pytest.mark.parametrize("ordering", [KEY, NONE])
def test_the_end_of_a_transaction_confirms_no_ack_that_a_new_leader_would_deliver_again(ordering):
    world = World({"t": 1})
    a = Client(world, "a", definition=definition(ordering=ordering))
    world.publish("t", 0, b"k1", b"k2", b"k3")
    world.run()
    claim = world.leader.claim(consumed(a, B))
    a.ack(A)
    world.leader.decided(claim, RecordTooLargeError("not like this"), world.index)
    a.pump()
    confirmed = max((it.offset for each in a.got("committed") for it in each.offsets), default=0)
    world.lead()
    a.connect()
    world.advance(5)
    assert a.seen[3:] == [A, B, C][confirmed:]

"""A record never comes again after a later one of its key or partition, unless the later ones follow again.

A member acks without a call the records that it has handled too late. An assignment that follows no welcome
makes it forget them, so these tests count assignments.
"""

from __future__ import annotations

import pytest

from holdfast.cluster.delivery.group.outcomes.late_acks import Handled
from holdfast.cluster.delivery.settling.pending import Receipt
from holdfast.errors import OverloadedError
from holdfast.v1 import bus_pb2
from tests.support.live_kit import GROUP, Client, World, definition

PARTITION, KEY = bus_pb2.ORDERING_PARTITION, bus_pb2.ORDERING_KEY
A, B, C = ("t", 0, 0), ("t", 0, 1), ("t", 0, 2)
BY_KEY = pytest.mark.parametrize("fields", [{}, {"fair_by": "key"}], ids=["plain", "tenants"])


def group(ordering=KEY, start=None, **fields):
    world = World({"t": 1})
    a = Client(world, "a", definition=definition(ordering=ordering, **fields), **(start or {}))
    world.run()
    return world, a


def join(world, name, **start):
    client = Client(world, name, **start)
    world.run()
    return client


def rejoin(client, *claims):
    """Connect again, and return the claims that the member keeps and the number of its assignments."""
    seen = len(client.told)
    client.connect(claims)
    client.world.run()
    kept = client.welcome.kept
    offsets = [at for it in kept for at in range(it.base, it.base + sum(it.runs))]
    return offsets, sum(message.HasField("assignment") for message in client.told[seen:])


def stay_silent(world, *others):
    for _ in range(7):
        for other in others:
            other.beat()
        world.advance(1)


@BY_KEY
@pytest.mark.parametrize("has_waited", [True, False], ids=["queued", "unread"])
def test_a_key_moves_to_another_member_only_after_its_ack_is_durable(fields, has_waited):
    world, a = group(start={"credits": 1}, **fields)
    world.publish("t", 0, b"k")
    b = join(world, "b")
    if has_waited:
        world.publish("t", 0, b"k")
        world.run()
    a.ack(A)
    world.publish("t", 0, *([] if has_waited else [b"k"]), b"other")
    b.pump()
    assert b.seen == [C], "other keys do not wait"
    world.advance(0.005, running=False)
    world.step(OverloadedError("the log is full"))
    assert not b.pump()
    world.settle_down()
    assert b.seen == [C, B]


@BY_KEY
def test_the_member_that_acked_a_key_gets_its_next_record_at_once(fields):
    world, a = group(**fields)
    world.publish("t", 0, b"k", b"k")
    b = join(world, "b")
    a.ack(A)
    b.pump()
    a.pump()
    assert (a.seen, b.seen, world.settled()) == ([A, B], [], set())


@BY_KEY
def test_a_key_stays_with_its_member_until_the_last_of_its_acks_is_durable(fields):
    world, a = group(start={"credits": 2}, **fields)
    world.publish("t", 0, b"k", b"k", b"k")
    world.run()
    b = join(world, "b")
    a.ack(A)
    world.advance(0.005, running=False)
    a.pump()
    a.ack(B)
    world.step()
    b.pump()
    assert (world.settled(), b.seen) == ({0}, [])
    world.settle_down()
    assert b.seen == [C]


def test_an_idle_member_does_not_wait_for_the_spacing_of_acks():
    world, a = group(start={"credits": 2})
    world.publish("t", 0, b"other", b"k", b"k")
    b = join(world, "b")
    a.ack(A)
    world.advance(0.005)
    ack = bus_pb2.OffsetRuns(slot=a.handed[B].slot, base=1, runs=[0, 1])
    a.settle(acks=[ack], may_wait=True)
    world.advance(0.006)
    assert b.seen == [C]


@pytest.mark.parametrize("ordering", [KEY, PARTITION])
def test_a_members_next_stream_waits_for_the_acks_of_the_last(ordering):
    world, a = group(ordering, start={"credits": 1})
    world.publish("t", 0, b"k", b"k")
    world.run()
    a.ack(A)
    a.disconnect()
    rejoin(a)
    assert a.seen == [A]
    world.settle_down()
    assert a.seen == [A, B]


def test_a_partitions_next_owner_waits_for_the_acks_of_the_last():
    world, a = group(PARTITION, start={"credits": 1})
    world.publish("t", 0, b"k", b"k")
    b = join(world, "b")
    a.ack(A)
    a.disconnect(orderly=True)
    world.run()
    assert (world.owners(), world.settled(), b.seen) == ({0: "b"}, set(), [])
    world.settle_down()
    assert b.seen == [B]


@pytest.mark.parametrize("ordering", [KEY, PARTITION])
def test_a_late_ack_frees_its_key_only_when_it_is_durable(ordering):
    world, a = group(ordering, start={"credits": 0})
    world.publish("t", 0, b"k", b"k")
    state = world.group.state
    (partition,) = state.partitions
    handled = Handled(partition.key, 0, partition.flow.fence, state.created_us)
    state.members.seats[a.session.member].last_lease = handled.lease
    assert world.leader.groups[GROUP].settle_late([handled], Receipt(lambda _: None), world.now) == []
    world.leader.credit(a.session, 1)
    world.run()
    assert a.seen == []
    world.settle_down()
    assert a.seen == [B]


def test_a_member_keeps_no_record_behind_one_that_it_does_not_claim():
    """The simulator's seed 37328277 found this: the later acks settled records that were sent again."""
    world, a = group(PARTITION)
    world.publish("t", 0, b"k", b"k", b"k")
    world.run()
    a.disconnect()
    assert rejoin(a, B, C)[0] == []
    assert a.seen == [A, B, C, A, B, C]


@pytest.mark.parametrize(("ordering", "claim"), [(KEY, B), (PARTITION, C)])
def test_a_member_forgets_lost_claims_behind_a_record_that_it_does_not_claim(ordering, claim):
    """The simulator's seed 951120 found this: the member handled A again, and acked C without a call."""
    world, a = group(ordering, start={"key_runs": True}, ack_timeout_ms=5_000)
    world.publish("t", 0, b"k", b"k", b"k")
    world.run()
    stay_silent(world)
    if ordering == PARTITION:
        a.settle(acks=[bus_pb2.OffsetRuns(slot=a.slot("t", 0), lease=1, base=1, runs=[0, 1])])
        a.pump()
    assert len(a.assignments) > 1, "the member has forgotten its late ack of A"
    assert rejoin(a, claim) == ([], 2)


def test_a_member_keeps_its_late_ack_behind_a_record_of_another_key():
    world, a = group(start={"key_runs": True}, ack_timeout_ms=5_000)
    world.publish("t", 0, b"other", b"other", b"k")
    world.run()
    stay_silent(world)
    assert rejoin(a, C)[1] == 1


def test_a_member_forgets_a_late_ack_behind_a_record_that_comes_again():
    world, a = group(PARTITION, ack_timeout_ms=5_000)
    world.publish("t", 0, b"k", b"k")
    world.run()
    stay_silent(world)
    a.ack(A)
    a.pump()
    assert len(a.assignments) == 1, "the first record is safe to ack without a call"
    a.settle(acks=[bus_pb2.OffsetRuns(slot=a.slot("t", 0), lease=1, base=1, runs=[0, 1])])
    a.pump()
    kinds = [message.WhichOneof("kind") for message in a.told]
    assert kinds[-2:] == ["settled", "assignment"]


@pytest.mark.parametrize(("keys", "assignments"), [((b"k", b"k"), 2), ((b"k", b"other"), 1)])
def test_a_member_forgets_the_late_acks_of_a_run(keys, assignments):
    world, a = group(start={"key_runs": True}, ack_timeout_ms=5_000)
    world.publish("t", 0, *keys)
    world.run()
    assert a.seen == [A, B]
    stay_silent(world)
    assert len(a.assignments) == assignments


@pytest.mark.parametrize("ordering", [KEY, PARTITION])
def test_a_member_handles_a_record_again_if_another_has_handled_the_one_before(ordering):
    world, a = group(ordering, start={"key_runs": True})
    world.publish("t", 0, b"k", b"k")
    world.run()
    a.disconnect()
    b = join(world, "b", credits=1)
    world.advance(5)
    b.ack(A)
    world.settle_down()
    b.disconnect(orderly=True)
    world.settle_down()
    assert rejoin(a, A, B) == ([], 2)
    assert a.seen == [A, B, B]


def test_a_member_keeps_no_record_behind_one_that_another_member_has_claimed():
    world, a = group(start={"key_runs": True})
    b = join(world, "b", credits=0)
    world.publish("t", 0, b"k", b"k", b"other")
    world.run()
    world.lead()
    b.connect([A])
    assert rejoin(a, A, B, C) == ([2], 2)


@pytest.mark.parametrize("ordering", [KEY, PARTITION])
def test_a_member_that_returns_in_time_keeps_all_records_of_a_key(ordering):
    world, a = group(ordering, start={"key_runs": True})
    world.publish("t", 0, b"k", b"k", b"k")
    world.run()
    world.lead()
    assert rejoin(a, A, B, C) == ([0, 1, 2], 1)
    assert a.seen == [A, B, C]


@pytest.mark.parametrize("ordering", [KEY, PARTITION])
def test_a_member_that_has_lost_nothing_keeps_more_claims_than_the_leader_examines(ordering, monkeypatch):
    monkeypatch.setattr("holdfast.cluster.delivery.group.join.claim_order._MOST_CLAIMS", 2)
    world, a = group(ordering)
    world.publish("t", 0, b"k1", b"k2", b"k3")
    world.run()
    world.lead()
    kept = rejoin(a, A, B, C)[0]
    world.advance(1)
    assert (a.seen, kept) == ([A, B, C], [0, 1, 2])

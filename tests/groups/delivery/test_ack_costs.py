"""Acks cost a leader few messages, fetches and log entries, unless something waits for them."""

import pytest

from holdfast.cluster.delivery.settling.settling import Settling
from holdfast.cluster.delivery.settling.spacing import Spacing
from holdfast.cluster.state.limits import StateLimits
from holdfast.v1 import bus_pb2, topics_pb2
from tests.support.live_kit import Client, World, definition


def member_with_a_record(*, topic=None, start=None, **fields):
    world = World({"dead": 1})
    world.create("t", **topic or {})
    member = Client(world, "a", definition=definition(**fields), **start or {})
    world.advance(1)
    world.publish("t", 0, b"k")
    world.settle_down()
    assert member.seen == [("t", 0, 0)]
    return member


def interval_of(member):
    delivery = bus_pb2.Delivery()
    member.world.leader.attach_confirmations(member.session, delivery)
    return delivery.ack_interval_ms


def test_a_member_collects_acks_only_while_it_keeps_up():
    member = member_with_a_record()
    assert interval_of(member) == 15
    member.world.publish("t", 0, b"k")
    assert interval_of(member) == 0


@pytest.mark.parametrize(
    "options",
    [
        {"ordering": bus_pb2.ORDERING_KEY},
        {"ordering": bus_pb2.ORDERING_NONE},
        {"semantics": bus_pb2.SEMANTICS_EXACTLY_ONCE},
        {"semantics": bus_pb2.SEMANTICS_AT_MOST_ONCE},
        {"retry": bus_pb2.RetryPolicy(max_attempts=1), "dead_letter_topic": "dead"},
        {"max_lease_ms": 60_000},
        {"max_unacked": 4},
        {"start": {"credits": 8}},
        {"start": {"prefetch_bytes": 1}},
        {"topic": {"backlog": [topics_pb2.BacklogLimit(group="g", max_records=10)]}},
    ],
)
def test_a_member_collects_no_acks_that_something_depends_on(options):
    assert interval_of(member_with_a_record(**options)) == 0


@pytest.mark.parametrize("frees_a_record", [False, True])
def test_an_ack_causes_a_fetch_only_if_it_frees_a_record(frees_a_record):
    member = member_with_a_record(ordering=bus_pb2.ORDERING_KEY)
    member.world.publish("t", 0, b"k" if frees_a_record else b"other")
    member.world.run()
    member.ack(("t", 0, 0))
    assert member.world.leader.may_have(member.session) == frees_a_record


def groups_of_one_leader(count):
    spacing = Spacing(0.01)
    return [Settling(f"g{n}", StateLimits(), 0.01, 0.005, spacing) for n in range(count)]


def store(settling, now):
    settling.collect(now, lambda key: 0, (), lambda charge: None, lambda key, offset: None)


def due_after_an_ack(settling, now, records=1, may_wait=True):
    settling.settle((1, 0), [(0, 1)], now, may_wait=may_wait, records=records)
    return settling.due_at


@pytest.mark.parametrize("last_stored", [100.1, 100.13, 100.18])
def test_many_acks_are_stored_at_the_next_tick(last_stored):
    (settling,) = groups_of_one_leader(1)
    store(settling, last_stored)
    assert due_after_an_ack(settling, last_stored, records=256) == pytest.approx(100.2)


def test_quiet_groups_store_their_acks_at_common_ticks_within_half_a_second():
    other, *quiet = groups_of_one_leader(101)
    store(other, 100.0)
    dues = {100 + n / 250: due_after_an_ack(each, 100 + n / 250) for n, each in enumerate(quiet)}
    assert len(set(dues.values())) == 5
    assert max(due - acked for acked, due in dues.items()) < 0.46


def test_an_ack_waits_for_no_tick_on_an_idle_leader_or_if_its_member_waits():
    other, awaited, later = groups_of_one_leader(3)
    store(other, 100.0)
    assert due_after_an_ack(awaited, 100.1, may_wait=False) == pytest.approx(100.11)
    assert due_after_an_ack(later, 100.5) == pytest.approx(100.51)


@pytest.mark.parametrize("probes", [False, True])
def test_a_recall_follows_held_confirmations_but_precedes_the_answer_to_a_probe(probes):
    member = member_with_a_record()
    member.session.may_wait, member.told = True, []
    member.session.confirm(7)
    member.session.send(revoking=bus_pb2.Revoking(is_recall=True))
    if probes:
        member.settle(may_wait=True)
    member.pump()
    kinds = [message.WhichOneof("kind") for message in member.told]
    assert kinds == (["revoking", "settled"] if probes else ["settled", "revoking"])

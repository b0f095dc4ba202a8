"""A leader holds no time against a member while it has not got round to that member."""

import pytest

from holdfast.cluster.delivery.events import MembersExpelled
from holdfast.cluster.delivery.membership.patience import LONGEST
from holdfast.v1 import bus_pb2
from tests.support.live_kit import Client, World, definition
from tests.support.work import LineCount

ORDERINGS = [bus_pb2.ORDERING_PARTITION, bus_pb2.ORDERING_KEY, bus_pb2.ORDERING_NONE]


def busy_members(count, **fields):
    """Return a world and its members, each of which holds one record."""
    world = World({"t": count, "dead": 1})
    members = [Client(world, f"m{n}", definition=definition(**fields), credits=1) for n in range(count)]
    world.advance(1)
    for n in range(count):
        world.publish("t", n, b"%d" % n)
    world.advance(0.1)
    assert [len(member.handed) for member in members] == [1] * count
    return world, members


def come_back(member):
    member.start["welcomed"] = True
    member.connect(holding=list(member.handed))
    member.world.run()


def expelled(world):
    return sum(event.members for event in world.events if isinstance(event, MembersExpelled))


def seconds_until(world, is_met, each_step=lambda: None):
    began = world.now
    while not is_met():
        assert world.now - began < 120
        each_step()
        world.advance(0.05)
    return pytest.approx(world.now - began, abs=0.06)


@pytest.mark.parametrize("ordering", ORDERINGS)
def test_members_keep_their_records_in_a_long_line(ordering):
    world, members = busy_members(20, ordering=ordering)
    world.lead()
    for member in members:
        world.advance(0.4)
        come_back(member)
    world.advance(2)
    assert expelled(world) == 0
    assert [(len(member.handed), len(member.seen)) for member in members] == [(1, 1)] * 20


@pytest.mark.parametrize("ordering", ORDERINGS)
def test_a_dead_member_among_few_is_expelled_after_the_usual_time(ordering):
    world, (dead, *others) = busy_members(3, ordering=ordering)
    world.lead()
    world.advance(0.3)
    for member in others:
        come_back(member)
    assert seconds_until(world, lambda: any(set(dead.seen) <= set(it.seen) for it in others)) == 1.2
    assert expelled(world) == 1


@pytest.mark.parametrize("absence", [0.05, 0.95, 1.05, 1.45])
@pytest.mark.parametrize(("count", "delay"), [(1, 0), (1, 0.06), (3, 0), (3, 0.06)])
def test_members_that_keep_reconnecting_cannot_keep_the_wait_open(absence, count, delay):
    world, (dead, *flapping) = busy_members(1 + count)
    dead.disconnect()
    began = world.now
    returns_at = {member: began + number * absence / count for number, member in enumerate(flapping)}
    while not expelled(world):
        assert world.now - began <= 1.55 + 10 * delay + (0.5 * count if absence > 1 else 0)
        for member in flapping:
            if world.now >= returns_at[member] - 0.01:
                if member.session is None:
                    come_back(member)
                member.disconnect()
                returns_at[member] = world.now + absence
        world.leader.note_delay(delay)
        world.advance(0.05)


def test_a_second_line_counts_the_same_members_again():
    world, members = busy_members(10)
    for _ in range(2):
        for member in members:
            member.disconnect()
        for member in members:
            world.advance(0.4)
            come_back(member)
        world.advance(1)
    assert expelled(world) == 0


def test_the_wait_for_a_line_is_bounded():
    world, members = busy_members(90, ack_timeout_ms=120_000)
    world.lead()
    line, began = iter(members), world.now
    while not expelled(world):
        world.advance(0.4)
        come_back(next(line))
    assert world.now - began == pytest.approx(1.5 + LONGEST, abs=0.4)


def test_a_new_worker_is_no_sign_of_a_line():
    world, (_, restarted) = busy_members(2)
    world.lead()
    world.advance(1.4)
    restarted.connect()
    assert seconds_until(world, lambda: expelled(world)) == 0.1


@pytest.mark.parametrize("fields", [{"ack_timeout_ms": 5_000}, {"max_lease_ms": 5_000}])
@pytest.mark.parametrize("acks", [True, False])
def test_a_lease_outlasts_the_leaders_stall_but_not_for_long(fields, acks):
    world, (member,) = busy_members(1, **fields)
    world.now += 8
    world.leader.note_delay(8)
    world.advance(0.4)
    assert member.session.holder.in_flight == 1
    if acks:
        member.ack(("t", 0, 0))
    world.advance(0.2)
    assert member.session.holder.in_flight == 0
    assert world.floor() == int(acks)


def test_a_handover_outlasts_the_leaders_stall():
    world = World({"t": 2})
    first = Client(world, "a", definition=definition(ack_timeout_ms=120_000))
    world.advance(1)
    for partition in range(2):
        world.publish("t", partition, b"k")
    world.advance(0.1)
    Client(world, "b", definition=definition(ack_timeout_ms=120_000))
    world.advance(world.settings.handover - 2)
    world.now += 4
    world.leader.note_delay(4)
    assert seconds_until(world, lambda: "b" in world.owners().values()) == 0.5
    assert len(first.handed) == 1


@pytest.mark.parametrize(("delay", "seconds"), [(0.04, 1.5), (0.2, 3.5), (10, 1.5 + LONGEST)])
def test_a_leader_that_is_always_late_waits_in_proportion(delay, seconds):
    world, (dead, _) = busy_members(2, ack_timeout_ms=120_000)
    dead.disconnect()
    assert seconds_until(world, lambda: expelled(world), lambda: world.leader.note_delay(delay)) == seconds


def test_a_slow_admission_postpones_returns_but_no_lease():
    world, (silent, dead) = busy_members(2, ack_timeout_ms=5_000)
    dead.disconnect()

    def admit_slowly():
        world.leader.note_delay(0, admission=3)

    assert seconds_until(world, lambda: not silent.session.holder.in_flight, admit_slowly) == 3.95
    assert expelled(world) == 0
    assert seconds_until(world, lambda: expelled(world)) == 0.45


def test_a_static_member_is_expelled_only_after_its_grace_period():
    world = World({"t": 1})
    member = Client(world, "a", definition=definition(), static_grace_ms=10_000)
    other = Client(world, "b", definition=definition())
    world.advance(1)
    member.disconnect(orderly=True)
    world.lead()
    come_back(other)
    assert seconds_until(world, lambda: expelled(world)) == 10


def test_a_member_that_leaves_is_not_expelled():
    world, (leaving, _) = busy_members(2)
    leaving.disconnect(orderly=True)
    world.advance(5)
    assert expelled(world) == 0


def lines_for_a_return(size):
    world = World({"t": 4})
    members = [Client(world, f"m{n}", definition=definition()) for n in range(size)]
    world.advance(1)
    world.lead()
    with LineCount() as count:
        for member in members:
            member.connect()
            world.now += 0.002
            world.leader.tick()
    assert all(member.session.welcomed for member in members)
    return count.lines / size


def test_a_return_costs_about_as_much_in_a_large_group_as_in_a_small_one():
    assert lines_for_a_return(400) < 2 * lines_for_a_return(40)

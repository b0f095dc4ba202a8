"""A member that is away while its group is rebuilt keeps its leases, so that its death still counts."""

import pytest

from holdfast.storage.retries import State
from holdfast.v1 import bus_pb2
from tests.support.live_kit import Client, World

KEY = bus_pb2.ORDERING_KEY
CHANGES = {"where": {"where": 'key != "bad"'}, "fair_by": {"fair_by": "key"}}


def away_with(*keys):
    """Return a world and a member whose stream has just broken while it held records of these keys."""
    world = World({"t": 1})
    world.define(ordering=KEY)
    world.publish("t", 0, *keys)
    member = Client(world, "a")
    world.run()
    member.disconnect()
    return world, member


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_a_death_just_before_a_rebuild_counts(change):
    world, _ = away_with(b"one", b"two")
    world.define(ordering=KEY, **change)
    world.advance(2)
    second = Client(world, "b")
    world.run()
    second.disconnect()
    world.advance(3)
    assert [it.state for it in world.retries().values()] == [State.SUSPECT] * 2, "two losses make suspects"


def test_the_new_filter_judges_the_records_of_a_dead_member():
    world, _ = away_with(b"bad", b"good")
    world.define(ordering=KEY, **CHANGES["where"])
    other = Client(world, "b")
    world.advance(3)
    assert other.seen == [("t", 0, 1)]


def test_a_member_that_returns_keeps_its_records_and_hears_of_the_new_filter():
    world, member = away_with(b"bad", b"good")
    world.define(ordering=KEY, **CHANGES["where"])
    world.run()
    member.connect(holding=member.seen)
    world.advance(3)
    assert [it.is_recall for it in member.got("revoking")] == [True]
    assert world.group.workload.in_flight == 2
    assert not world.group.state.partitions.named("t", 0).flow.was_lost(0)

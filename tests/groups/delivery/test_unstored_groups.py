"""Plain groups that began at the first feature level, when the level rises."""

from __future__ import annotations

from holdfast.cluster.levels import FIRST, LATEST
from tests.support.live_kit import Client, World


def unstored():
    """Return a world at the first level, and a plain member that has two records."""
    world = World({"t": 1})
    world.level = FIRST
    client = Client(world, "m", plain=True, topics=["t"])
    world.run()
    world.publish("t", 0, b"a", b"b")
    world.run()
    assert (len(client.handed), world.members()) == (2, [])
    return world, client


def test_members_are_stored_after_the_feature_level_rises():
    world, client = unstored()
    client.ack(("t", 0, 0))
    world.settle_down()
    world.level = LATEST
    world.leader.topics_changed(world.index)
    world.run()
    assert "feature level" in client.error.message
    assert client.error.retriable
    client.connect()
    world.advance(1)
    assert (world.members(), list(client.handed)) == (["m"], [("t", 0, 1)])


def test_at_the_first_level_a_change_of_a_topic_ends_no_stream():
    world, client = unstored()
    world.create("u")
    world.run()
    assert (client.error, len(client.handed)) == (None, 2)


def test_a_new_member_may_add_a_topic_before_the_group_notices_the_level_rise():
    world, first = unstored()
    world.create("u")
    world.level = LATEST
    second = Client(world, "n", plain=True, topics=["u"])
    world.run()
    first.connect()
    second.connect()
    world.advance(1)
    assert world.members() == ["m", "n"]

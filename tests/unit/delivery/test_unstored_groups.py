"""Plain groups that began at the first feature level, after the level has risen."""

from __future__ import annotations

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.log.backlog import read_backlogs
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.storage import topics
from holdfast.v1 import log_pb2

from .live_kit import GROUP, Client, World


def upgraded():
    """Return a world whose level has risen while a plain member has two records."""
    world = World({"t": 1})
    world.level = FIRST
    client = Client(world, "m", plain=True, topics=["t"])
    world.run()
    world.publish("t", 0, b"a", b"b")
    world.run()
    assert (len(client.handed), world.members()) == (2, [])
    world.level = LATEST
    return world, client


def limit_backlog(world, group):
    op = log_pb2.UpdateTopicOp(name="t", limits={"backlog": [{"group": group, "max_records": 1}]})
    world.do(encode_op(log_pb2.Op(update_topic=op)))
    world.leader.topics_changed(world.index)
    world.run()


def test_a_backlog_limit_has_the_members_stored():
    world, client = upgraded()
    client.ack(("t", 0, 0))
    world.settle_down()
    limit_backlog(world, GROUP)
    assert "backlog limit" in client.error.message
    assert client.error.retriable
    client.connect()
    world.advance(1)
    (backlog,) = world.read(lambda r: read_backlogs(r, topics.find(r, "t")))
    assert (backlog.has_members, backlog.records) == (True, 1)
    assert list(client.handed) == [("t", 0, 1)]


def test_the_backlog_limit_of_another_group_ends_no_stream():
    world, client = upgraded()
    limit_backlog(world, "other")
    assert (client.error, len(client.handed)) == (None, 2)


def test_a_newcomer_may_add_a_topic_that_limits_the_group():
    world, first = upgraded()
    world.create("u", backlog=[{"group": GROUP, "max_records": 1}])
    second = Client(world, "n", plain=True, topics=["u"])
    world.run()
    first.connect()
    second.connect()
    world.advance(1)
    assert world.members() == ["m", "n"]

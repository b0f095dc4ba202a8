"""Retention's trims are compared with what each group has settled."""

from __future__ import annotations

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.log.retention_losses import at_risk, losses
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.live_kit import Client, World, definition


@pytest.fixture
def world():
    """Return a world with three batches of two records; group g has settled offsets 0, 2 and 5."""
    world = World({"t": 1, "other": 1, "dead": 1})
    member = Client(
        world, "a", definition=definition(ordering=bus_pb2.ORDERING_NONE, dead_letter_topic="dead")
    )
    for _ in range(3):
        world.publish("t", 0, b"", b"")
    world.run()
    member.ack(("t", 0, 0), ("t", 0, 2))
    member.nack(("t", 0, 5), bus_pb2.NACK_KIND_REJECT)
    world.settle_down()
    return world


def trim(world, topic, before):
    risks = world.read(lambda reader: at_risk(reader, {(world.topics[topic], 0): before}))
    world.trim(topic, 0, before)
    world.settle_down()
    return {event.group: event.records for event in world.read(lambda reader: losses(reader, risks))}


def put(world, name, **fields):
    world.do(encode_op(log_pb2.Op(put_group={"group": name, "definition": definition(**fields)})))


def test_each_unsettled_record_is_counted_once_when_it_is_really_removed(world):
    assert trim(world, "t", 1) == {}
    assert trim(world, "t", 5) == {"g": 2}  # Offset 4 stays, because only whole batches are removed.
    assert trim(world, "t", 6) == {"g": 1}


def test_a_group_that_has_not_started_loses_only_what_it_would_have_read(world):
    put(world, "from-start")
    put(world, "from-now", start=bus_pb2.Position(latest=True))
    put(world, "elsewhere", topics=["other"])
    assert trim(world, "t", 2) == {"g": 1, "from-start": 2}


def test_dead_letters_that_wait_are_counted(world):
    assert trim(world, "dead", 1) == {"_dead/dead": 1}

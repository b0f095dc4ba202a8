"""A fetch opens only a few of the partitions that have nothing but failed records."""

from __future__ import annotations

from holdfast.cluster.delivery.fetching import selection
from holdfast.v1 import bus_pb2
from tests.support.live_kit import Client, World, definition

PARTITIONS = 64


def parked():
    """Return a member that has parked the first record of each partition. A second one waits for its key."""
    world = World({"t": PARTITIONS})
    a = Client(world, "a", definition=definition(ordering=bus_pb2.ORDERING_KEY))
    for number in range(PARTITIONS):
        for _ in range(2):  # Retention removes whole batches.
            world.publish("t", number, b"k")
    world.run()
    for place in list(a.handed):
        a.nack(place, bus_pb2.NACK_KIND_PARK)
    world.settle_down()
    return world, a


def test_a_new_record_is_found_without_opening_every_failing_partition(monkeypatch):
    world, a = parked()
    opened, stock = [], selection.open_fetch
    monkeypatch.setattr(
        selection, "open_fetch", lambda draft, flow: opened.append(flow) or stock(draft, flow)
    )
    world.publish("t", 40, b"other")
    a.pump()
    assert list(a.handed) == [("t", 40, 2)]
    assert len(opened) <= 17


def test_a_few_fetches_notice_that_retention_has_freed_the_keys_of_all_partitions():
    world, a = parked()
    for number in range(PARTITIONS):
        world.trim("t", number, 1)
    for _ in range(PARTITIONS // 16):
        world.now += 0.001
        a.pump()
    assert sorted(a.handed) == [("t", number, 1) for number in range(PARTITIONS)]

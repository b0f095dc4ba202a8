"""A commit that the brokers put off costs its record no attempt under ``max_lease``."""

from __future__ import annotations

from holdfast.errors import StorageFullError
from holdfast.v1 import bus_pb2
from tests.support.live_kit import GROUP, Client, World, definition

COMMITTING = ("t", 0, 0)


def test_only_the_hanging_call_loses_an_attempt_and_only_the_first_lease_is_excused():
    world = World({"t": 1})
    wanted = definition(
        ordering=bus_pb2.ORDERING_KEY, semantics=bus_pb2.SEMANTICS_EXACTLY_ONCE, max_lease_ms=2_000
    )
    a = Client(world, "a", definition=wanted, concurrency=2)
    world.publish("t", 0, b"a", b"b")
    world.run()
    consumed = bus_pb2.Consumed(group=GROUP, session=a.session.id)
    consumed.offsets.add(slot=a.handed[COMMITTING].slot, lease=a.handed[COMMITTING].lease, runs=[0, 1])
    world.leader.decided(world.leader.claim(consumed), StorageFullError("no space"), world.index)
    world.advance(2.2)
    assert {offset: row.attempts for offset, row in world.retries().items()} == {1: 1}
    assert a.seen.count(COMMITTING) == 2
    world.advance(2.2)
    assert world.retries()[0].attempts == 1

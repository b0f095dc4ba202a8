"""A large group stays loaded for some minutes without a member, within a bound on memory."""

from holdfast.cluster.delivery.group.kept_groups import KEPT_SECONDS, KeptGroups
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.live_kit import GROUP, Client, World, definition


def left_with(retries: int) -> World:
    """Return a world whose group has lost its only member. More than two retries take several steps."""
    world = World({"t": 1}, settings=DeliverySettings(retries_per_step=2))
    client = Client(world, "a", definition=definition(ordering=bus_pb2.ORDERING_NONE))
    world.publish("t", 0, *[b"fails"] * retries)
    world.run()
    for offset in range(retries):
        client.nack(("t", 0, offset), delay_ms=3_600_000)
    world.settle_down()
    client.disconnect(orderly=True)
    world.advance(60)
    return world


def test_polls_of_a_large_group_load_nothing_and_renew_its_time() -> None:
    world = left_with(5)
    loaded = world.group
    for poll in range(3):
        world.advance(KEPT_SECONDS - 61)
        world.publish("t", 0, b"new")
        client = Client(world, f"poll-{poll}")
        world.settle_down()
        assert (world.group, client.seen) == (loaded, [("t", 0, 5 + poll)])
        client.ack(*client.seen)
        world.settle_down()
        client.disconnect(orderly=True)
    world.advance(KEPT_SECONDS + 60)
    assert not world.leader.groups


def test_a_group_that_loads_in_one_step_is_dropped_at_once() -> None:
    assert not left_with(2).leader.groups


def test_a_kept_group_is_dropped_when_it_is_deleted() -> None:
    world = left_with(5)
    world.change(delete_group=log_pb2.DeleteGroupOp(group=GROUP))
    world.settle_down()
    assert not world.leader.groups


def test_the_oldest_groups_make_room_and_the_newest_always_stays() -> None:
    kept = KeptGroups(per_step=2, most=10)
    for now, (name, retries, ended) in enumerate([("a", 4, []), ("b", 6, []), ("c", 3, ["a"])]):
        assert (kept.keep(name, retries, now), kept.end_surplus(now)) == (now + KEPT_SECONDS, ended)
    assert kept.keep("a", 4, 2) == 2
    assert (kept.keep("d", 11, 3), kept.end_surplus(3)) == (3 + KEPT_SECONDS, ["b", "c"])

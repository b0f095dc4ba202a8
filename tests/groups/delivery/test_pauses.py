"""Who is told that a partition stands still, why, and when it goes on."""

from __future__ import annotations

from typing import Any

import pytest

from holdfast.client.model.group_diagnosis import from_diagnosis
from holdfast.cluster.delivery.events import DeliveryPaused
from holdfast.cluster.reserve import fits_reserve
from holdfast.errors import LimitExceededError, StorageFullError
from holdfast.v1 import bus_pb2
from tests.support.diagnoses import diagnosis_of
from tests.support.live_kit import GROUP, Client, Place, World, definition

PARTITION, KEY, NONE = bus_pb2.ORDERING_PARTITION, bus_pb2.ORDERING_KEY, bus_pb2.ORDERING_NONE
ORDERINGS = [PARTITION, KEY, NONE]
MAX_UNACKED, PARKED = bus_pb2.PAUSE_REASON_MAX_UNACKED, bus_pb2.PAUSE_REASON_PARKED
STORAGE = bus_pb2.PAUSE_REASON_STORAGE
GOES_ON = (0, 0)
A, B, C = ("t", 0, 0), ("t", 0, 1), ("t", 0, 2)


def one(ordering: int, *, world: World | None = None, credits: int = 1_000, **fields: Any) -> Client:
    """The only member of a group in a topic of one partition."""
    world = world or World({"t": 1})
    client = Client(world, "a", definition=definition(ordering=ordering, **fields), credits=credits)
    world.run()
    return client


def other(first: Client, **start: Any) -> Client:
    """A second member of the same group."""
    client = Client(first.world, "b", definition=first.start["definition"], **start)
    first.world.settle_down()
    return client


def pauses(client: Client) -> list[tuple[int, int]]:
    """Reason and offset of all it was told, ``GOES_ON`` among them."""
    client.pump()
    return [(each.reason, each.offset) for each in client.got("paused")]


# -- at the bound -----------------------------------------------------------


@pytest.mark.parametrize("ordering", ORDERINGS)
def test_max_unacked_pauses_no_partition_at_the_end_of_the_log(ordering: int) -> None:
    a = one(ordering, max_unacked=2)
    a.world.publish("t", 0, b"1", b"2")
    a.world.run()
    assert a.seen == [A, B]
    assert pauses(a) == []
    assert not any(isinstance(event, DeliveryPaused) for event in a.world.events)
    a.world.publish("t", 0, b"3")
    a.world.run()
    assert pauses(a) == [(MAX_UNACKED, 0)]
    a.ack(A, B)
    a.world.settle_down()
    assert a.seen == [A, B, C]
    assert pauses(a) == [(MAX_UNACKED, 0), GOES_ON]


@pytest.mark.parametrize("ordering", ORDERINGS)
def test_members_without_credits_are_notified_of_a_pause(ordering: int) -> None:
    """No member fetches, because each member has used up its credits."""
    a = one(ordering, max_unacked=2, credits=2)
    a.world.publish("t", 0, b"1", b"2")
    a.world.run()
    assert pauses(a) == []
    a.world.publish("t", 0, b"3")
    assert pauses(a) == [(MAX_UNACKED, 0)]


@pytest.mark.parametrize("ordering", ORDERINGS)
def test_a_member_that_reconnects_without_credits_is_notified_of_a_pause(ordering: int) -> None:
    a = one(ordering, max_unacked=2)
    a.world.publish("t", 0, b"1", b"2", b"3")
    a.world.run()
    assert pauses(a) == [(MAX_UNACKED, 0)]
    a.disconnect()
    a.told.clear()
    a.start["credits"] = 0
    a.connect(holding=[A, B])
    a.world.run()
    assert pauses(a) == [(MAX_UNACKED, 0)]


def test_the_next_owner_is_not_notified_of_a_pause_that_has_ended() -> None:
    """The cause of the pause has ended, and no member has fetched since."""
    a = one(PARTITION, max_unacked=2)
    a.world.publish("t", 0, b"1", b"2", b"3")
    a.world.run()
    b = other(a, credits=0)
    assert pauses(a) == [(MAX_UNACKED, 0)]
    assert pauses(b) == []
    a.disconnect(orderly=True)
    a.world.settle_down()
    assert b.slots
    assert pauses(b) == []


@pytest.mark.parametrize("ordering", [KEY, NONE])
def test_a_search_for_suspects_leaves_no_stale_pause(ordering: int) -> None:
    """A fetch that looks only for suspects reaches the partition's end, and must still end the pause."""
    world = World({"s": 1, "t": 1})
    a = Client(world, "a", definition=definition(["s", "t"], ordering=ordering, max_unacked=2))
    world.run()
    world.publish("s", 0, b"1", b"2", b"3")
    world.run()
    assert pauses(a) == [(MAX_UNACKED, 0)]
    dead = Client(world, "dead")
    world.run()
    world.publish("t", 0, b"suspect")
    dead.pump()
    assert dead.seen == [A]
    world.clients.pop("dead").disconnect()
    a.disconnect(orderly=True)
    world.seek("s", 0, 3)  # to the end of it
    world.advance(10)
    b = Client(world, "b")
    world.settle_down()
    assert A in b.seen
    assert pauses(b) in ([], [(MAX_UNACKED, 0), GOES_ON])


# -- no room for dead letters -----------------------------------------------


def full(ordering: int = KEY, place: Place = A, **fields: Any) -> Client:
    """A record of it is to die, and there is no room for the dead letter."""
    world = World({"t": 1})
    world.create("dead")
    policy = bus_pb2.RetryPolicy(jitter_permille=0, max_attempts=1)
    a = one(ordering, world=world, retry=policy, dead_letter_topic="dead", **fields)
    world.publish("t", 0, b"k", b"l", b"m")
    world.run()
    a.nack(place)
    world.advance(0.005, running=False)
    world.step(StorageFullError("no room"))
    assert pauses(a)[-1] == (STORAGE, place[2])
    return a


@pytest.mark.parametrize("ordering", [KEY, NONE])
def test_a_member_that_joins_during_a_storage_pause_is_notified(ordering: int) -> None:
    a = full(ordering)
    b = Client(a.world, "b", definition=a.start["definition"])
    while a.world.queue:
        a.world.step()  # not the dead letter: for that it is too early
    assert pauses(b) == [(STORAGE, 0)]
    a.world.advance(3)
    assert len(a.world.letters("dead")) == 1
    assert pauses(a) == pauses(b) == [(STORAGE, 0), GOES_ON]


def test_the_diagnosis_names_a_storage_pause() -> None:
    words = from_diagnosis(GROUP, diagnosis_of(full().world)).in_words()
    assert "t[0] has stopped, because the brokers have no space for the dead letter of t[0]@0" in words


def test_the_max_unacked_pause_is_reported_again_when_the_storage_pause_ends() -> None:
    a = full(NONE, place=B, max_unacked=2)
    assert pauses(a) == [(MAX_UNACKED, 0), (STORAGE, 1)]
    a.world.advance(3)
    assert len(a.world.letters("dead")) == 1
    assert a.seen == [A, B]
    assert pauses(a)[2:] == [(MAX_UNACKED, 0)]


def test_a_storage_pause_takes_precedence_over_a_max_unacked_pause() -> None:
    """An operator must free space, whether or not delivery is also at max_unacked."""
    a = full(NONE, max_unacked=3)
    a.world.publish("t", 0, b"n")
    a.pump()
    assert pauses(a) == [(STORAGE, 0)]
    a.world.advance(3)
    assert a.seen[3:] == [("t", 0, 3)]
    assert pauses(a) == [(STORAGE, 0), GOES_ON]


def test_a_seek_past_a_pending_dead_letter_ends_the_storage_pause() -> None:
    a = full()
    a.world.seek("t", 0, 1)
    assert pauses(a)[-1] == GOES_ON


@pytest.mark.parametrize("fate", ["lost", "dropped"])
def test_a_storage_pause_ends_although_the_dead_letters_answer_was_lost(fate: str) -> None:
    a = full()
    a.world.advance(0.5, running=False)
    a.world.step(fate)
    a.world.settle_down()
    a.world.advance(3)
    assert len(a.world.letters("dead")) == 1
    assert pauses(a) == [(STORAGE, 0), GOES_ON]


def test_removing_the_dead_letter_topic_ends_the_storage_pause() -> None:
    a = full()
    a.world.define(ordering=KEY, retry=bus_pb2.RetryPolicy(max_attempts=0))
    a.world.settle_down()
    a.world.advance(2)
    assert a.world.letters("dead") == []
    assert pauses(a)[-1] == GOES_ON


def test_withdrawn_charges_end_the_storage_pause() -> None:
    a = full()
    a.world.advance(2, running=False)
    a.world.step(LimitExceededError("too many failed records")) if a.world.queue else None
    a.world.settle_down()
    assert pauses(a)[-1] == GOES_ON


@pytest.mark.parametrize(("delay_ms", "waits"), [(1, 5), (20_000, 20)])
@pytest.mark.parametrize("ordering", [KEY, NONE])
def test_a_failure_without_room_holds_up_no_ack_and_is_retried_when_due(ordering, delay_ms, waits) -> None:
    a = one(ordering)
    world = a.world
    world.publish("t", 0, b"1", b"2")
    world.run()

    def stay_full(seconds: float) -> None:
        for _ in range(int(seconds * 10)):
            world.advance(0.1, running=False)
            while world.queue:
                fits = fits_reserve(world.queue[0][0], missing=1, spare=1, others_fuller=False)
                world.step("applied" if fits else StorageFullError("no room"))
            a.pump()

    nack, ack = a.nack(A, delay_ms=delay_ms), a.ack(B)
    stay_full(0.5)
    assert a.settled() == {ack: []}
    stay_full(waits - 0.5)
    assert a.seen == [A, B]
    stay_full(2)
    assert a.seen == [A, B, A]
    assert a.settled()[nack] == [(0, 0, "STORAGE_FULL")]

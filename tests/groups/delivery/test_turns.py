"""Which members look for records: as many as there is work for, and never too few."""

from __future__ import annotations

import random

import pytest

from tests.support.skipping_kit import KEY, NONE, PARTITION

from .kit import group


@pytest.mark.parametrize("ordering", [KEY, NONE])
def test_an_append_wakes_one_member_of_many(ordering: int) -> None:
    world, sleepers = group(ordering, 20)
    for n in range(20):
        world.publish("t", n % 2, b"%d" % n)
        world.run()
    assert [len(each.seen) for each in sleepers] == [1] * 20, "who has waited longest is next"
    assert sum(each.looks for each in sleepers) <= 3 * 20, "it looks again after each record; others sleep"


@pytest.mark.parametrize("ordering", [KEY, NONE, PARTITION])
def test_a_retry_wakes_few_members_of_many(ordering: int) -> None:
    world, sleepers = group(ordering, 20)
    world.publish("t", 0, b"k")
    world.run()
    (holder,) = [each for each in sleepers if each.handed]
    for each in sleepers:
        each.looks = 0
    holder.nack(("t", 0, 0), delay_ms=100)
    world.advance(1)
    assert sum(len(each.seen) for each in sleepers) == 2
    assert sum(each.looks > 0 for each in sleepers) <= 5


@pytest.mark.parametrize("ordering", [KEY, NONE, PARTITION])
def test_a_member_that_stops_wakes_few_of_the_others(ordering: int) -> None:
    world, (stopping, *others) = group(ordering, 20)
    assert stopping.session is not None
    world.leader.pause(stopping.session, paused=True)
    world.run()
    world.leader.say_goodbye(stopping.session)
    world.run()
    stopping.disconnect(orderly=True)
    world.run()
    assert sum(each.looks > 0 for each in others) <= 5


def test_an_append_wakes_only_as_many_members_as_it_has_work_for() -> None:
    world, sleepers = group(KEY, 20, credits=2)
    world.publish("t", 0, *(b"%d" % n for n in range(10)))
    world.run()
    assert sorted(len(each.seen) for each in sleepers) == [0] * 15 + [2] * 5
    assert sum(each.looks > 0 for each in sleepers) <= 6


@pytest.mark.parametrize("does", ["leaves", "pauses", "sends", "dies"])
def test_a_woken_member_that_cannot_fetch_wakes_the_next_one(does: str) -> None:
    world, sleepers = group(KEY, 3)
    world.publish("t", 0, b"k", b"k")  # A single record would be leased at once, without a turn.
    called, other, _ = sleepers
    assert [each.woken for each in sleepers] == [True, False, False]
    assert called.session is not None
    if does == "leaves":
        world.leader.say_goodbye(called.session)
    elif does == "pauses":
        world.leader.pause(called.session, paused=True)
    elif does == "sends":
        world.leader.pass_on(called.session)
    else:
        called.disconnect()
    assert other.woken
    assert other.pump()
    assert len(other.seen) == 1


def test_a_member_that_dies_after_its_ack_leaves_the_freed_record_to_another() -> None:
    world, (dying, other) = group(KEY, 2, credits=1)
    world.publish("t", 0, b"k", b"k")
    world.run()
    assert dying.session is not None
    world.leader.credit(dying.session, 1)
    world.run()
    dying.ack(("t", 0, 0))
    dying.disconnect()
    world.advance(1)
    assert len(other.seen) == 1


@pytest.mark.parametrize("ordering", [KEY, NONE])
@pytest.mark.parametrize("seed", range(40))
def test_no_member_sleeps_while_records_are_available_to_it(ordering: int, seed: int) -> None:
    draw = random.Random(seed)
    world, sleepers = group(ordering, 5, credits=3, concurrency=2)
    for _ in range(60):
        one = draw.choice(sleepers)
        what = draw.random()
        if one.session is None:
            one.connect()
        elif what < 0.4:
            keys = [b"%d" % draw.randrange(4) for _ in range(draw.randint(1, 6))]
            world.publish("t", draw.randrange(2), *keys)
        elif what < 0.7 and one.handed:
            places = draw.sample(sorted(one.handed), draw.randint(1, len(one.handed)))
            one.ack(*places)
            world.leader.credit(one.session, len(places))
        elif what < 0.8 and one.handed:
            one.nack(draw.choice(sorted(one.handed)))
            world.leader.credit(one.session, 1)
        elif what < 0.85:
            one.disconnect()
        elif what < 0.95:
            world.leader.pause(one.session, paused=draw.random() < 0.5)
            world.leader.credit(one.session, draw.randint(1, 3))
        if draw.random() < 0.5:
            world.advance(draw.choice([0.001, 0.02, 2.0]))
    world.advance(1.0)
    assert [each.ask() for each in sleepers] == [0] * 5

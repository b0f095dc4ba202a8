"""Which members look for records: as many as there is work for, and never too few."""

from __future__ import annotations

import random
from typing import Any

import pytest

from holdfast.cluster.delivery.membership.hello import Hello
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.v1 import bus_pb2
from tests.support.live_kit import Client, World, definition

KEY, NONE = bus_pb2.ORDERING_KEY, bus_pb2.ORDERING_NONE


class Sleeper(Client):
    """A client that looks for records only when it is woken, as a broker's streams do."""

    woken = True
    looks = 0

    def join(self, hello: Hello) -> Session:
        self.woken = True
        return self.world.leader.join(hello, self.wake, in_turn=True)

    def wake(self) -> None:
        self.woken = True

    def pump(self) -> bool:
        session, leader = self.session, self.world.leader
        if session is None:
            return False
        linger = session.holder.linger_until
        if not self.woken and (linger is None or self.world.now < linger):
            return False
        self.woken = False
        self.looks += 1
        leader.stop_waiting(session)
        some = super().pump()
        if some:
            self.woken = True
        elif self.session is not None:
            leader.wait(session)
        return some

    def ask(self) -> int:
        """Look without being woken; how many records that gives."""
        before = len(self.seen)
        super().pump()
        return len(self.seen) - before


def group(ordering: int, members: int, **start: Any) -> tuple[World, list[Sleeper]]:
    world = World({"t": 2})
    asked = definition(ordering=ordering, ack_timeout_ms=600_000)
    sleepers = [Sleeper(world, f"m{n}", definition=asked, **start) for n in range(members)]
    world.run()
    for each in sleepers:
        each.looks = 0
    return world, sleepers


@pytest.mark.parametrize("ordering", [KEY, NONE])
def test_an_append_wakes_one_member_of_many(ordering: int) -> None:
    world, sleepers = group(ordering, 20)
    for n in range(20):
        world.publish("t", n % 2, b"%d" % n)
        world.run()
    assert [len(each.seen) for each in sleepers] == [1] * 20, "who has waited longest is next"
    assert sum(each.looks for each in sleepers) <= 3 * 20, "it looks again after each record; others sleep"


def test_as_many_are_woken_as_there_is_work_for() -> None:
    world, sleepers = group(KEY, 20, credits=2)
    world.publish("t", 0, *(b"%d" % n for n in range(10)))
    world.run()
    assert sorted(len(each.seen) for each in sleepers) == [0] * 15 + [2] * 5
    assert sum(each.looks > 0 for each in sleepers) <= 6


@pytest.mark.parametrize("does", ["leaves", "pauses", "sends", "dies"])
def test_a_member_that_does_something_else_passes_its_turn_on(does: str) -> None:
    world, sleepers = group(KEY, 3)
    world.publish("t", 0, b"k")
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


@pytest.mark.parametrize("ordering", [KEY, NONE])
@pytest.mark.parametrize("seed", range(40))
def test_nobody_sleeps_who_would_be_given_something(ordering: int, seed: int) -> None:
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

"""Handlers fill their free places before any of them prefetches, unless their calls are quick."""

import pytest

from tests.support.live_kit import definition
from tests.support.skipping_kit import KEY, NONE

from .kit import Sleeper, group


def publish(world, count):
    for _ in range(count):
        world.publish("t", 0, b"%d" % world.end("t", 0))
    world.run()


def finish(world, handlers):
    """End all calls, until no record is left."""
    while busy := [each for each in handlers if each.handed]:
        for each in busy:
            done = list(each.handed)
            each.ack(*done)
            world.leader.credit(each.session, len(done))
        world.run()


@pytest.mark.parametrize("ordering", [KEY, NONE])
@pytest.mark.parametrize(("calls", "credits"), [(1, 2), (2, 4), (1, 50)])
def test_free_slots_are_filled_before_any_prefetch(ordering, calls, credits):
    world, handlers = group(ordering, 3, own_topics=True, concurrency=calls, credits=credits)
    publish(world, 3 * calls)
    assert [len(each.handed) for each in handlers] == [calls] * 3
    publish(world, 3 * (credits - calls))
    assert [len(each.handed) for each in handlers] == [credits] * 3


@pytest.mark.parametrize(("slots", "served"), [(32, 1), (8, 2)])
def test_a_busy_handler_keeps_all_keys_only_if_it_has_a_slot_for_each(slots, served):
    world, handlers = group(KEY, 2, own_topics=True, concurrency=slots, credits=2 * slots)
    world.publish("t", 0, *[b"%d" % (n % 16) for n in range(1_600)])
    world.run()
    finish(world, handlers)
    assert sum(bool(each.seen) for each in handlers) == served


def test_an_idle_handler_of_another_topic_does_not_limit_the_prefetch():
    world, _ = group(NONE, 0)
    world.create("u", 1)
    world.define(topics=("t", "u"), ordering=NONE)
    busy, _ = (
        Sleeper(world, topic, definition=definition([topic], NONE), own_topics=True, credits=2)
        for topic in "tu"
    )
    world.run()
    publish(world, 2)
    assert len(busy.handed) == 2


@pytest.mark.parametrize(("seconds", "shares"), [(0.001, [0, 0, 12]), (1, [1, 1, 10])])
def test_only_slow_handlers_pay_for_more_deliveries(seconds, shares):
    world, handlers = group(NONE, 3, own_topics=True, credits=50)
    publish(world, 3)
    world.advance(seconds)
    finish(world, handlers)
    world.publish("t", 0, *[b""] * 12)
    world.run()
    held = sorted(len(each.handed) for each in handlers)
    assert held == shares


def test_a_quick_handler_with_a_small_prefetch_shares_long_jobs():
    world, handlers = group(NONE, 3, own_topics=True, credits=2)
    publish(world, 3)
    finish(world, handlers)
    publish(world, 3)
    assert [len(each.handed) for each in handlers] == [1, 1, 1]

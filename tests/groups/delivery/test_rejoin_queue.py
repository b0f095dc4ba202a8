"""Returning members enter by groups, the needed ones first, and nobody waits for ever."""

import itertools
import random

import pytest

from holdfast.cluster.delivery.membership.rejoin_queue import IN_TURN, OVERDUE, OVERDUE_AFTER, RejoinQueue


def queue_of(groups, size):
    """Make a queue in which each worker has brought one member of each group."""
    queue = RejoinQueue()
    for worker, group in itertools.product(range(size), groups):
        queue.add((group, worker), group, 0.0)
    return queue


def groups_of(members):
    return "".join(group for group, _ in members)


def test_the_example_of_the_module():
    queue = queue_of("ABCDE", 3)
    queue.note_work("C")
    assert groups_of(queue.take_next(0.0)) == "CCC"
    assert groups_of(queue.take_next(0.1)) == "AAA"
    queue.note_work("E")
    assert groups_of(queue.take_next(0.2)) == "EEE"
    assert groups_of(queue.take_next(OVERDUE_AFTER)) == "BBBDDD"
    assert not queue


def test_a_large_group_with_work_enters_in_successive_iterations():
    queue = queue_of("AB", 3 * IN_TURN)
    queue.note_work("B")
    queue.note_work("A")
    assert [groups_of(queue.take_next(0.0)) for _ in range(6)] == [each * IN_TURN for each in "BBBAAA"]


def test_overdue_members_do_not_displace_those_with_work():
    queue = queue_of("A", 10 * OVERDUE)
    queue.add(("B", 0), "B", OVERDUE_AFTER)
    queue.note_work("B")
    assert groups_of(queue.take_next(OVERDUE_AFTER)) == "B" + "A" * OVERDUE


def test_the_queue_forgets_the_work_of_a_group_that_has_left_it():
    queue = queue_of("AB", 1)
    queue.note_work("B")
    queue.discard(("B", 0))
    queue.note_work("B")
    queue.add(("B", 1), "B", 0.0)
    assert groups_of(queue.take_next(0.0)) == "A"


@pytest.mark.parametrize("seed", range(10))
def test_everybody_enters_in_bounded_iterations_although_busy_members_keep_reconnecting(seed):
    rng, queue = random.Random(seed), RejoinQueue()
    quiet = set(range(rng.choice([30, 600, 6_000])))
    groups, iteration_s = rng.choice([1, 10, 200]), rng.choice([0.01, 0.3])
    for member in quiet:
        queue.add(member, f"quiet{rng.randrange(groups)}", 0.0)
    busy = range(-rng.choice([IN_TURN, 100]), 0)
    for number in range(int(OVERDUE_AFTER / iteration_s) + len(quiet) // OVERDUE + 2):
        for member in busy:
            queue.add(member, f"busy{member % 3}", number * iteration_s)
            queue.note_work(f"busy{member % 3}")
        entered = queue.take_next(number * iteration_s)
        assert 0 < len(entered) <= IN_TURN + OVERDUE
        busy = [member for member in entered if member < 0]
        quiet -= set(entered)
    assert not quiet

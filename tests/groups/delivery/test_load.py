"""Bytes that a member has, as far as its broker cares."""

from __future__ import annotations

from holdfast.cluster.delivery.partition.load import Load


def test_a_member_is_full_until_it_has_settled_the_oldest() -> None:
    load = Load(100)
    load.sent(1, 60)
    assert (load.full(1), load.room(1_000)) == (False, 40)
    load.sent(1, 60)
    assert load.full(2)
    assert (load.full(1), load.room(1_000)) == (False, 40)


def test_the_byte_limit_never_leaves_a_handler_idle() -> None:
    load = Load(100, at_work=3)
    for in_flight in (1, 2, 3):
        assert not load.full(in_flight - 1)
        load.sent(1, 1_000)
    assert load.full(3)


def test_nothing_is_bounded_unless_asked_for() -> None:
    load = Load()
    load.sent(1, 1 << 40)
    assert (load.full(1), load.room(7)) == (False, 7)


def test_a_delivery_counts_as_a_whole_until_all_of_it_is_settled() -> None:
    load = Load(100)
    load.sent(10, 100)
    assert load.full(1)
    assert not load.full(0)


def test_a_member_that_has_taken_all_its_records_may_get_more() -> None:
    load = Load(100)
    load.sent(1, 100)
    load.taken()
    assert not load.full(1)
    load.sent(1, 100)
    assert load.full(2)

"""Where two tables of leaderships say that their logs part."""

from hypothesis import given
from hypothesis import strategies as st

from holdfast.storage import leaderships
from holdfast.storage.leaderships import MAX_LEADERSHIPS, UNNAMED, Fork, Leadership, find_fork
from holdfast.storage.memory_store import MemoryStore


def table(*first_indexes, process=1):
    return [Leadership(index, index, process) for index in first_indexes]


def test_a_term_that_was_used_twice_is_a_fork():
    assert find_fork([UNNAMED, *table(5, 9)], [UNNAMED, *table(5), *table(9, process=2)]) == Fork(9, 8)


def test_a_leadership_that_ends_sooner_is_a_fork():
    assert find_fork([UNNAMED], [UNNAMED, *table(7)]) == Fork(7, 6)


def test_a_fork_before_the_start_of_a_table_shares_nothing_for_certain():
    assert find_fork([UNNAMED, *table(5)], table(40, 50, process=2)) == Fork(40, 0)


@given(st.lists(st.integers(2, 60), unique=True), st.integers(1, 60), st.integers(1, 9), st.integers(1, 9))
def test_a_prefix_of_a_log_never_forks_from_it_whatever_the_tables_have_forgotten(starts, end, kept, others):
    whole = [UNNAMED, *table(*sorted(starts))]
    prefix = [each for each in whole if each.first_index <= end]
    fork = find_fork(prefix[-kept:], whole[-others:])
    assert fork is None or fork.first_index > end


def test_the_table_keeps_the_newest_leaderships():
    w = MemoryStore().writer()
    leaderships.apply(w, 2, 1, b"")
    assert leaderships.read(w) == [leaderships.read_newest(w)] == [UNNAMED]
    for index in range(3, 300):
        leaderships.apply(w, index, index, b"\x01")
    assert leaderships.read(w) == table(*range(300 - MAX_LEADERSHIPS, 300))
    assert leaderships.read_newest(w) == Leadership(299, 299, 1)

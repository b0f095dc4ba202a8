"""How much of a broker's log the promoted standby has.

`export-lost` saves the records behind that index. So too high an index loses records, and too low an index
repeats some.
"""

from unittest.mock import Mock

import pytest

from holdfast.cluster import promotion
from holdfast.cluster.configuration import Parent
from holdfast.storage import journal
from holdfast.storage.memory_store import MemoryStore

#: The promoted log has the terms 1, 1, 1, 2, 2 at the indexes 2 to 6.
PROMOTED = Mock(Parent, commit_index=3, last_index=6, last_term=2)


@pytest.mark.parametrize(
    ("terms", "term", "committed", "trimmed", "shared"),
    [
        pytest.param([1, 1, 1, 2, 2, 2], 2, 2, 1, 6, id="longer"),
        pytest.param([1, 1, 1, 2], 2, 2, 1, 5, id="shorter"),
        pytest.param([1, 1, 1, 1], 2, 4, 1, 4, id="only voted for the last leader"),
        pytest.param([1, 1, 1, 2, 3], 3, 6, 1, 5, id="a later leader replaced the end"),
        pytest.param([1, 1, 1, 2, 3], 3, 6, 5, 5, id="and the shared part is trimmed"),
        pytest.param([1, 1, 1, 2, 3, 3], 3, 7, 7, 3, id="and the replaced part is trimmed"),
        pytest.param([1, 1, 1, 2, 2, 2, 3], 3, 8, 7, 6, id="trimmed within the last shared term"),
    ],
)
def test_only_entries_that_are_certainly_equal_count_as_shared(terms, term, committed, trimmed, shared):
    w = MemoryStore().writer()
    for index, each in enumerate(terms, start=2):
        journal.append(w, index, each, journal.EntryKind.NO_OP, b"")
    journal.set_term_and_vote(w, term, None)
    journal.set_commit(w, committed)
    journal.set_applied(w, trimmed)
    if trimmed > 1:
        journal.trim_to(w, trimmed, terms[trimmed - 2], 100)
    assert promotion.shared_index(w, PROMOTED) == shared


def test_a_record_that_the_standby_has_committed_but_not_applied_is_shared(make):
    sites = make()
    before = sites.core("n1").applied_index
    sites.publish(b"b")
    record_at = sites.core("n1").applied_index
    sites.cluster.restart("n1")
    sites.cluster.run_for(2)
    sites.core("n2").commit_store()
    sites.cluster.crash("n2")
    standby = sites.cluster.nodes["n2"].store.writer()
    journal.set_applied(standby, before)
    # After another election and a trim, only the standby's commit index shows what the two logs share.
    sites.cluster.restart("n1")
    sites.publish(b"lost")
    core = sites.core("n1")
    core.commit_store()
    core.journal.trim(core.applied_index, 100)
    shared = promotion.shared_index(core.store.writer(), promotion.plan(standby, "n2").parent)
    assert record_at <= shared < core.applied_index

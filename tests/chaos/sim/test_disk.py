"""The simulated disk tells the checkers what a power cut would leave."""

from __future__ import annotations

import pytest

from holdfast.chaos.sim.cluster import SimCluster
from holdfast.storage.port import Table


def _rows(view):
    table = Table.JOURNAL
    by_key = [view.get(table, key) for key in (b"a", b"b", b"c", b"d")]
    return by_key, list(view.scan(table)), view.count(table), view.last_key(table), view.floor(table, b"a")


@pytest.mark.parametrize("shown", [False, True])
def test_every_read_of_the_durable_view_gives_what_a_power_cut_leaves(shown):
    store = SimCluster(1, start=False).nodes["n1"].store
    writer = store.writer()
    writer.put(Table.JOURNAL, b"a", b"1")
    writer.put(Table.JOURNAL, b"b", b"1")
    store.commit()
    writer.delete(Table.JOURNAL, b"a")
    writer.put(Table.JOURNAL, b"b", b"2")
    writer.put(Table.JOURNAL, b"c", b"2")
    if shown:
        store.show()
    writer.put(Table.JOURNAL, b"b", b"3")
    writer.put(Table.JOURNAL, b"d", b"3")
    live = _rows(writer)

    durable = _rows(store.durable_view())

    assert _rows(writer) == live
    store.power_cut()
    assert durable == _rows(store.writer()) != live

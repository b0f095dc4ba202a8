"""A recall reads no records, and the filter judges recalled records within the broker's budget."""

import pytest

from holdfast.conditions.budget import Budget
from holdfast.storage import partitions
from holdfast.v1 import bus_pb2
from tests.support.live_kit import Client, World, definition
from tests.support.skipping_kit import SETTLED_BY_ACKS, offsets, skipped

from .kit import remove


def hold_three(kind, credits):
    world = World({"t": 1})
    client = Client(world, "a", credits=credits, definition=definition(**SETTLED_BY_ACKS[kind]))
    world.publish("t", 0, b"first", b"bad", b"last")
    world.run()
    return world, client


@pytest.mark.parametrize("kind", SETTLED_BY_ACKS)
def test_a_recall_reads_no_row_that_could_be_cold_or_archived(kind, monkeypatch):
    world, client = hold_three(kind, credits=3)
    remove(world, 1)
    for name in ("index_at", "index_scan", "read_batch"):
        monkeypatch.delattr(partitions, name)
    world.leader.topics_changed(world.index)
    client.pump()
    assert [each.is_recall for each in client.got("revoking")] == [True]


@pytest.mark.parametrize("kind", SETTLED_BY_ACKS)
def test_recalled_records_wait_for_the_filters_budget_and_their_skips_are_counted(kind):
    world, client = hold_three(kind, credits=100)
    held = list(client.seen)
    world.define(where='key != "bad"', **SETTLED_BY_ACKS[kind])
    world.run()
    client = Client(world, "a", credits=100, connect=False)
    client.connect(held)
    world.publish("t", 0, b"later")  # This record moves the cursor past the claims.
    world.settle_down()
    assert offsets(client) == [3]

    context, spent = world.group.state.context, Budget()
    spent.spend(spent.left)
    context.budget = lambda: spent
    slot, release = client.slot("t", 0), bus_pb2.NACK_KIND_RELEASE
    nacks = [bus_pb2.Nack(slot=slot, offset=offset, kind=release) for offset in (1, 2, 3)]
    world.leader.settle(client.session, bus_pb2.Settle(nacks=nacks))
    fetched = world.read(lambda reader: world.leader.fetch(reader, client.session, 1 << 20))
    assert (fetched.records, fetched.needs_budget) == (0, True)

    context.budget = Budget
    world.settle_down()
    assert (offsets(client), skipped(world, "filtered")) == ([3, 2, 3], 1)

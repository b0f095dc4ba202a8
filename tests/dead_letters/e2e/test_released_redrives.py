"""Redriven copies that a broker of release 0.4 has made."""

from __future__ import annotations

import asyncio

import pytest

import holdfast
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from tests.support.upgrading import write_with


async def offsets_handled(endpoints, group):
    """Return the offsets that the handler of a new group gets, up to the key "sofa"."""
    offsets = []
    async with holdfast.connect(endpoints, timeout=40) as bus:

        @bus.subscriber("prices", group=group, start="earliest", ordering="partition")
        async def handle(record: holdfast.Record):
            offsets.append(record.offset)
            if record.key == b"sofa":
                bus.stop()

        await bus.run()
    return offsets


REDRIVE = """
await bus.create_topic("prices", partitions=1, compact_after_ms=3_600_000)
await bus.create_topic("dead")
await bus.publish("prices", b"7", key="lamp")
shop = holdfast.GroupDefinition(topics=["prices"], dead_letter="dead")
(got,) = await bus.receive("shop", wait=20, definition=shop)
await bus.settle(nacks=[holdfast.Nack(got.token, "a bug", "reject")])
await bus.redrive_dead_letters("dead", force=True)
await bus.publish("prices", b"9", key="sofa")
"""
COMPACT = """
await bus.update_topic("prices", compact_after_ms=1)
await bus.compact_topic("prices")
"""


@pytest.mark.not_with_secure("starts released brokers")
@pytest.mark.parametrize(
    ("statements", "offsets"), [(REDRIVE, [0, 2]), (REDRIVE + COMPACT, [1, 2])], ids=["whole", "compacted"]
)
async def test_an_old_copy_is_skipped_until_it_is_all_that_is_left_of_its_key(tmp_path, statements, offsets):
    cluster = LocalCluster(tmp_path, size=1)
    await asyncio.to_thread(write_with, released.OF_LEVEL[4], cluster, statements)
    with cluster:
        assert await offsets_handled(cluster.endpoints, "new") == offsets
        async with holdfast.connect(cluster.endpoints, timeout=40) as bus, bus.table("prices") as table:
            assert dict(table) == {"lamp": b"7", "sofa": b"9"}

"""Three brokers in virtual time get their space back, although their quota is already full."""

import asyncio
import random
from collections import Counter

import pytest

from holdfast import Transaction
from holdfast.cluster.levels import LATEST
from holdfast.errors import StorageFullError
from tests.support.old_levels import serve_every_level
from tests.support.sim_quota import ENGINE, MIB, QUOTA, fill, play, shrinks_to
from tests.support.sim_stage import Stage


@pytest.fixture
def stage(request):
    made = Stage(level=getattr(request, "param", LATEST), engine=ENGINE)
    for node in made.sim.nodes.values():
        node.store._quota = QUOTA
    yield made
    made.front.close()
    assert made.front.loops.errors == []


@pytest.mark.parametrize(
    ("stage", "receipt_bytes", "left"),
    [(4, 1, MIB), (LATEST, 1, MIB), (LATEST, 80_000, 7.4 * MIB)],
    indirect=["stage"],
    ids=["pinned at level 4", "mostly deleted", "mostly kept"],
)
def test_deleting_a_topic_ends_the_refusals_and_changes_no_other_record(
    stage, receipt_bytes, left, monkeypatch
):
    async def read(bus, **options):
        found = bus.replay(["a", "b"], linearizable=True, **options)
        return [(record.topic, record.offset, record.value) async for record in found]

    async def before(bus):
        for topic in "uploads", "a", "b":
            await bus.create_topic(topic, partitions=1)
        await fill(
            bus, lambda n: [("uploads", None, 100_000 - receipt_bytes), ("aab"[n % 3], None, receipt_bytes)]
        )
        await bus.delete_topic("uploads")
        return await bus.cut(), await read(bus)

    async def after(bus):
        assert await read(bus) == await read(bus, end=cut) == receipts
        assert await read(bus, start=cut) == []
        await bus.publish("a", random.Random(2).randbytes(100_000))

    sim = stage.sim
    with monkeypatch.context() as old_release:
        serve_every_level(old_release)
        cut, receipts = play(stage, before)
    assert len(receipts) > 70
    if sim.settings.max_level < LATEST:
        sim.run_for(10)
        assert sim.elect().store.usage().used > 7.5 * MIB
        for node_id in sim.ids:
            sim.crash(node_id)
        for node_id in sim.ids:
            sim.nodes[node_id].max_level = LATEST
            stage.start(node_id)
    assert shrinks_to(stage, left)
    play(stage, after)


@pytest.mark.parametrize("partitions", [1, 8])
def test_compaction_frees_space_although_every_batch_keeps_a_record(stage, partitions):
    def prices(n):
        return [("prices", f"{key}" if key % 2 else f"{n}/{key}", 4_000) for key in range(64)]

    async def before(bus):
        await bus.create_topic("prices", partitions=partitions)
        written = await fill(bus, prices)
        await bus.update_topic("prices", compact_after_ms=1)
        return written

    async def after(bus):
        await asyncio.sleep(4)
        assert len([record async for record in bus.replay("prices", linearizable=True)]) == 32 * (written + 1)
        await bus.publish("prices", random.Random(2).randbytes(300_000))

    written = play(stage, before)
    assert shrinks_to(stage, 5.5 * MIB)
    play(stage, after)


@pytest.mark.parametrize("shrunk", ["all", "followers"])
def test_a_cluster_far_over_its_quota_deletes_a_topic_behind_a_refused_publish(stage, shrunk):
    async def story(bus):
        for topic in "history", "orders":
            await bus.create_topic(topic)
        for n in range(70):
            await bus.publish("history", random.Random(n).randbytes(100_000))
        for node in stage.sim.nodes.values() if shrunk == "all" else stage.sim.followers():
            node.store._quota = 6 * MIB
        # This record enters the log before the leader hears that its followers are full.
        in_flight = asyncio.ensure_future(bus.publish("orders", b"first", timeout=60))
        await asyncio.sleep(2)
        assert not stage.sim.leader().engine.status().accepting_writes
        await bus.delete_topic("history")
        await in_flight
        await bus.publish("orders", b"second")

    play(stage, story)
    assert shrinks_to(stage, MIB)


def test_failures_keep_to_their_share_and_the_backlog_drains_while_the_cluster_is_full(stage, caplog):
    records, handled, calls, is_down = 300, set(), Counter(), True

    async def story(bus):
        nonlocal is_down
        for topic in "history", "payments":
            await bus.create_topic(topic, partitions=1)
        await bus.publish_many("payments", [b"%d" % n for n in range(records)])
        await fill(bus, lambda _: [("history", None, 100_000)])
        used = stage.sim.leader().store.usage().used
        for node in stage.sim.nodes.values():
            # This leaves 50,000 bytes of the failures' share, which is half a MiB.
            node.store._quota = used + ENGINE.storage_reserve - MIB // 2 + 50_000

        @bus.subscriber("payments", group="ledger", ordering="none", concurrency=64)
        async def book(payment: bytes) -> None:
            calls[payment] += 1
            if is_down and int(payment) % 10:
                raise ConnectionError("the database is down " * 70)
            handled.add(payment)

        worker = asyncio.ensure_future(bus.run())
        await asyncio.sleep(12)
        assert len(handled) == records // 10
        assert max(calls.values()) <= 4
        assert all(node.store.usage().used < used + 150_000 for node in stage.sim.nodes.values())
        is_down = False
        await asyncio.sleep(8)
        assert len(handled) == records
        assert [each.records for each in await bus.lag("ledger")] == [0]
        worker.cancel()
        await asyncio.wait([worker])
        await bus.delete_topic("history")

    play(stage, story)
    assert shrinks_to(stage, MIB)
    assert "the brokers are full" in caplog.text


@pytest.mark.parametrize("shrunk", ["all", "followers"])
def test_a_worker_repeats_its_set_up_on_a_full_cluster(stage, shrunk):
    async def set_up(bus):
        for topic in "orders", "copies":
            await bus.create_topic(topic, if_not_exists=True)
        await bus.set_schema("copies", {"type": "object"})
        await bus.set_route("r", "orders", to="copies")
        await bus.set_schedule("s", "orders", b"{}", every=3600)

    async def story(bus):
        await set_up(bus)
        for node in stage.sim.nodes.values() if shrunk == "all" else stage.sim.followers():
            node.store._quota = 1
        await asyncio.sleep(2)
        await set_up(bus)
        with pytest.raises(StorageFullError):
            await bus.create_topic("new", timeout=1)

    play(stage, story)


@pytest.mark.parametrize("shrunk", ["all", "followers"])
def test_an_exactly_once_group_drains_on_a_full_cluster(stage, shrunk):
    async def story(bus):
        await bus.create_topic("payments", partitions=1)
        await bus.publish_many("payments", [b"%d" % n for n in range(20)])
        for node in stage.sim.nodes.values() if shrunk == "all" else stage.sim.followers():
            node.store._quota = node.store.usage().used + ENGINE.storage_reserve - 3 * MIB // 2
        await asyncio.sleep(2)
        with pytest.raises(StorageFullError):
            await bus.create_topic("new", timeout=1)

        @bus.subscriber("payments", group="ledger", semantics="exactly_once")
        async def book(payment: bytes, tx: Transaction) -> None:
            pass

        worker = asyncio.ensure_future(bus.run())
        await asyncio.sleep(5)
        assert [each.records for each in await bus.lag("ledger")] == [0]
        worker.cancel()
        await asyncio.wait([worker])

    play(stage, story)

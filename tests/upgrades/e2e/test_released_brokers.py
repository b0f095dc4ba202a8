"""Today's clients work with brokers of release 0.3, and say so where those lack a feature."""

import asyncio
import itertools
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import pytest

import holdfast
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.client.consuming.lease_clock import LeaseClock
from holdfast.client.handlers.scheduling.prefetch import Prefetch
from holdfast.client.publishing.commit import Commit
from holdfast.client.publishing.reservations import Reservations
from holdfast.common.reservations import LARGE_BYTES
from holdfast.errors import FailedPreconditionError
from tests.support.waiting import eventually, eventually_sync

pytestmark = [
    pytest.mark.not_with_secure("starts released brokers"),
    pytest.mark.usefixtures("released_tree"),
]


async def test_old_features_work_and_new_ones_are_refused(tmp_path):
    cluster = LocalCluster(tmp_path, size=1)
    cluster.brokers["n1"].release = released.source(released.THIRD_LEVEL)
    with cluster:
        async with holdfast.connect(cluster.endpoints) as bus:
            await bus.create_topic("t", priority="critical")  # This waits for level 3.
            await bus.create_topic("copies")
            await bus.publish_many("t", [b"a", b"b"])

            with pytest.raises(FailedPreconditionError, match="older release"):
                await bus.publish_later("t", b"later", delay=1)
            with pytest.raises(FailedPreconditionError, match="older release"):
                await bus.set_route("r", "t", to="copies")
            with pytest.raises(FailedPreconditionError, match="older release"):
                await bus.start_replay("fix", "g", start="earliest")
            filtered = holdfast.GroupDefinition(topics=["t"], where='key == "x"')
            with pytest.raises(FailedPreconditionError, match="filters of groups need feature level 4"):
                await bus.put_group("filtered", filtered)
            with pytest.raises(FailedPreconditionError, match="filters of groups need feature level 4"):
                await anext(aiter(bus.join("filtered", filtered)))
            assert await bus.groups() == []

            assert [record.value async for record in bus.replay("t")] == [b"a", b"b"]
            async with bus.join("g", topics="t") as member:
                records = aiter(member)
                for value in (b"a", b"b"):
                    record = await anext(records)
                    assert record.value == value
                    member.ack(record)
            assert [lag.floor for lag in await bus.lag(linearizable=True)] == [2]


async def test_a_client_that_reserves_capacity_publishes_each_record_once(tmp_path, monkeypatch):
    """During an upgrade, a new leader asks for reservations, and then an old one takes over."""
    producers, create = [], Reservations.__init__
    monkeypatch.setattr(Reservations, "__init__", lambda self: producers.append(self) or create(self))
    cluster = LocalCluster(tmp_path, size=1)
    cluster.brokers["n1"].release = released.source(released.THIRD_LEVEL)
    values = [bytes([number]) * LARGE_BYTES for number in range(6)]
    with cluster:
        async with holdfast.connect(cluster.endpoints) as bus:
            await bus.create_topic("t", partitions=1)
            await bus.publish("t", values[0])
            (reservations,) = producers
            reservations.wanted = True
            acks = [await each for each in [bus.publish("t", value) for value in values[1:]]]
            assert [ack.offset for ack in acks] == [1, 2, 3, 4, 5]
            assert not reservations.wanted
            assert [record.value async for record in bus.replay("t")] == values


@pytest.mark.release(but=["1", "8"])
@pytest.mark.parametrize("level", [1, 3, 4, 5, 6, 7, 8, 9])
async def test_a_paused_member_gets_its_leases_confirmed(tmp_path, monkeypatch, level):
    """The member's clock jumps after each record, so that each record needs an answer of the broker."""
    begun, start = [], LeaseClock.__init__
    monkeypatch.setattr(
        LeaseClock,
        "__init__",
        lambda clock, wall_us: start(clock, lambda: wall_us() + len(begun) * 20_000_000),
    )
    cluster = LocalCluster(tmp_path, size=1)
    cluster.brokers["n1"].release = released.source(released.OF_LEVEL[level])
    with cluster:
        async with holdfast.connect(cluster.endpoints) as bus, asyncio.timeout(60):
            await bus.create_topic("t", partitions=1)
            await bus.publish_many("t", range(3), ["k"] * 3)
            async with bus.subscribe("t", group="plain") as member:
                records = aiter(member)
                for _ in range(3):
                    begun.append((await anext(records)).offset)

            @bus.subscriber("t", group="g")
            async def handle(number: int) -> None:
                begun.append(number)
                if number == 2:
                    bus.stop()

            if level > 1:
                await bus.run(signals=False)
    assert begun == [0, 1, 2] * (2 if level > 1 else 1)


async def test_a_quick_handler_keeps_order_and_attempts_without_runs(tmp_path, monkeypatch):
    """Release 0.5 ignores the request for runs, and follows a prefetch that grows and shrinks."""
    sizes = itertools.cycle((200, 4))
    monkeypatch.setattr(Prefetch, "_wanted", lambda *_: next(sizes))
    cluster, calls = LocalCluster(tmp_path, size=1), []
    cluster.brokers["n1"].release = released.source(released.FIFTH_LEVEL)
    with cluster:
        async with holdfast.connect(cluster.endpoints) as bus, asyncio.timeout(60):
            await bus.create_topic("t", partitions=1)
            await bus.publish_many("t", range(40), ["k"] * 40)

            @bus.subscriber("t", group="g", ordering="key", concurrency=2)
            async def handle(record: holdfast.Record) -> None:
                calls.append((record.offset, record.attempt))
                if calls[-1] == (20, 1):
                    raise holdfast.RetryLater(0)
                if record.offset == 39:
                    bus.stop()

            await bus.run(signals=False)
    assert calls == sorted([(20, 2), *((offset, 1) for offset in range(40))])


async def test_brokers_that_guess_the_blame_get_merged_commits_which_keep_their_slots(tmp_path):
    """Release 0.6 blames a crash on a worker's first records, so those must be the ones in its slots."""
    cluster = LocalCluster(tmp_path, size=1)
    cluster.brokers["n1"].release = released.source(released.SIXTH_LEVEL)
    values, transactions, uncommitted = [b"%d" % n for n in range(200)], [], []
    with cluster:
        async with holdfast.connect(cluster.endpoints) as bus:
            await bus.create_topic("in", partitions=3)
            await bus.create_topic("out", partitions=1)
            await bus.publish_many("in", values, values)

            @bus.subscriber("in", group="g", semantics="exactly_once", ordering="key", concurrency=4)
            async def copy(record: holdfast.Record, tx: holdfast.Transaction) -> None:
                tx.publish("out", record.value)
                transactions.append(tx)
                uncommitted.append(sum(not each.committed for each in transactions))
                if len(transactions) == len(values):
                    bus.stop()

            await bus.run(signals=False)
            stored = [record async for record in bus.replay("out", linearizable=True)]
    assert sorted(record.value for record in stored) == sorted(values)
    assert max(uncommitted) == 4
    sent_alone = sum(bool(tx._commit.request.consume) for tx in transactions)
    assert sent_alone < len(values) / 2


@pytest.mark.release
async def test_the_suspects_of_release_0_7_are_delivered_after_an_upgrade(tmp_path):
    cluster, handled = LocalCluster(tmp_path, size=1), []
    broker = cluster.brokers["n1"]
    broker.release = released.source(released.SEVENTH_LEVEL)
    with cluster:
        async with holdfast.connect(cluster.endpoints) as bus, asyncio.timeout(90):
            await bus.create_topic("t", partitions=1)
            await bus.publish_many("t", range(8))
            for _ in range(2):
                records = aiter(
                    member := bus.join("g", holdfast.GroupDefinition(topics=["t"], ordering="none"))
                )
                for _ in range(8):
                    await anext(records)
                await member.link.stop()
            await eventually(lambda: bus.retries("g"), lambda suspects: len(suspects) == 8)
            broker.kill()
            broker.release = None
            await asyncio.to_thread(broker.start)
            assert (await bus.diagnose_group("g")).suspects == 8

            @bus.subscriber("t", group="g", ordering="none", concurrency=4)
            async def handle(record: holdfast.Record) -> None:
                handled.append((record.offset, record.attempt))
                if len(handled) == 8:
                    bus.stop()

            await bus.run(signals=False)
    assert handled == [(offset, 1) for offset in range(8)]


def test_the_threads_of_a_synchronous_client_share_commits_at_release_0_7(tmp_path):
    cluster = LocalCluster(tmp_path, size=1)
    cluster.brokers["n1"].release = released.source(released.SEVENTH_LEVEL)

    def remind(number):
        name = str(number)
        bus.publish_later("t", b"0", delay=3600, name=name)
        with bus.transaction() as tx:
            tx.publish("t", name, idempotency_key=name)
            tx.publish_later("t", name, delay=3600, name=name)
        return number % 2 == 0 and bus.cancel_delayed("t", name)

    with cluster, holdfast.connect_sync(cluster.endpoints) as bus, ThreadPoolExecutor(16) as pool:
        bus.create_topic("t", idempotency_ttl_ms=60_000)
        eventually_sync(lambda: bus.status().level == 7)
        with patch.object(Commit, "_commit", autospec=True, side_effect=Commit._commit) as commits:
            assert list(pool.map(remind, range(96))) == [True, False] * 48
        assert sorted(int(each.value) for each in bus.delayed("t")) == list(range(1, 96, 2))
        assert sorted(int(each.value) for each in bus.replay("t")) == list(range(96))
    assert commits.call_count < 96 * 2 + 48


@pytest.mark.release
async def test_release_0_9_refuses_a_printed_position_for_a_route_and_the_advice_works(tmp_path):
    cluster = LocalCluster(tmp_path, size=1)
    cluster.brokers["n1"].release = released.source(released.NINTH_LEVEL)
    with cluster:
        async with holdfast.connect(cluster.endpoints) as bus:
            await bus.create_topic("t", protected=True)  # This waits for level 9.
            await bus.create_topic("copies")
            await bus.publish("t", b"older")
            await bus.set_route("r", "t", to="copies")
            position = (await bus.changes("r"))[0].position
            with pytest.raises(FailedPreconditionError, match=r"release 1\.0.* seek to a cut"):
                await bus.seek_route("r", position)
            await bus.delete_route("r")
            await bus.publish("t", b"unread")
            with pytest.raises(FailedPreconditionError, match="without a start and repair it"):
                await bus.set_route("r", "t", to="copies", start=position)
            assert await bus.routes() == []

            await bus.set_route("r", "t", to="copies")
            await bus.repair_route("r", position)
            assert [record.value async for record in bus.replay("copies", linearizable=True)] == [b"unread"]

"""Backups of running brokers: what was copied comes back as it was, and no failure loses any of it."""

from __future__ import annotations

import asyncio
import shutil
from contextlib import AsyncExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

import holdfast
from holdfast import GroupDefinition
from holdfast.backup import points, restore, verify
from holdfast.backup_format.catalog import Catalog
from holdfast.backup_format.segments import LogWriter
from holdfast.chaos.ports import free_ports
from holdfast.client.calls.backup_taking import Taking
from holdfast.cluster.state.audited import AUDIT_TOPIC
from holdfast.errors import DataDirectoryError, FailedPreconditionError, StorageError, StorageFullError
from holdfast.file_stores.targets import Directory
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import make
from holdfast.storage import identity, leaderships
from tests.support.waiting import eventually

from .kit import MIB, Filling, now, restored_state, running


async def work(bus: holdfast.Client, number: int) -> None:
    """Something of everything that a cluster keeps."""
    topic = f"t{number}"
    await bus.create_topic(topic, partitions=3, idempotency_ttl_ms=600_000)
    await bus.create_topic(f"{topic}.dead")
    await bus.publish_many(topic, [b"%d" % i for i in range(500)], [b"%d" % (i % 9) for i in range(500)])
    await bus.publish(topic, b"once", idempotency_key="order-17")
    await bus.allow("billing", "publish", topic)
    await bus.create_token("billing")
    definition = GroupDefinition(topics=[topic], ordering="none", dead_letter=f"{topic}.dead")
    async with bus.join(f"g{number}", definition) as member:
        taken = 0
        async for record in member:
            taken += 1
            if taken % 5:
                record.ack()
            elif taken % 10:
                record.nack(delay=600)
            else:
                record.reject()
            if taken == 100:
                break


@pytest.mark.quick
async def test_every_state_on_the_way_comes_back(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    async with running(tmp_path / "live") as (broker, bus):
        states = {}
        for number in range(4):
            await work(bus, number)
            index, found = await now(broker)
            states[index] = found
            if number % 2:
                point = await bus.backup(backup)
                assert point.index >= index
        await bus.delete_topic("t0")
        # The broker may append an entry of its own just after the backup, whose state is then out of reach.
        earlier = backup.rename(tmp_path / "earlier")
        for attempt in range(10):
            backup = shutil.copytree(earlier, tmp_path / f"backup{attempt}")
            last = await bus.backup(backup, full=True)
            index, found = await now(broker)
            if index == last.index:
                break
        assert index == last.index
        states[index] = found
    assert verify(backup).problems == ()
    assert [bool(point.tables) for point in points(backup)] == [True, False, True]
    later = [index for index in states if index >= points(backup)[0].index]
    assert len(later) >= 3
    for index in later:
        done = restore(backup, tmp_path / f"at{index}", index=index)
        assert done.index == index
        assert restored_state(tmp_path / f"at{index}") == states[index]


async def test_a_restore_knows_the_leaderships_after_its_base(tmp_path: Path) -> None:
    for number in range(2):
        async with running(tmp_path / "live") as (broker, bus):
            await bus.create_topic(f"t{number}")
            _, found = await now(broker)
            await bus.backup(tmp_path / "backup")
    assert [bool(point.tables) for point in points(tmp_path / "backup")] == [True, False]
    assert len(leaderships.decode(found["leaderships", b""])) == 2
    restore(tmp_path / "backup", tmp_path / "restored")
    assert restored_state(tmp_path / "restored")["leaderships", b""] == found["leaderships", b""]


async def test_revoked_tokens_come_back_unless_all_are_left_out(tmp_path: Path) -> None:
    async with running(tmp_path / "live") as (_, bus):
        await bus.allow("ann", "manage", "*")
        await bus.create_token("ann")
        await bus.backup(tmp_path / "backup")
        (token,) = await bus.tokens()
        await bus.revoke_token(token.id)
        assert await bus.tokens() == []
    for keep in (True, False):
        done = restore(tmp_path / "backup", tmp_path / f"{keep}", keep_tokens=keep)
        assert done.tokens == keep
        async with running(tmp_path / f"{keep}") as (_, bus):
            assert await bus.tokens() == [token] * keep
            assert [grant.identity for grant in await bus.grants()] == ["ann"]


async def test_a_restored_broker_goes_on(tmp_path: Path) -> None:
    async with running(tmp_path / "live") as (_, bus):
        await bus.create_topic("t", idempotency_ttl_ms=600_000)
        first = await bus.publish("t", b"1", idempotency_key="k")
        await bus.backup(tmp_path / "backup")
        await bus.publish("t", b"2")
    restore(tmp_path / "backup", tmp_path / "new", node_id="b7", cluster_id="other")
    async with running(tmp_path / "new", node_id="b7", cluster_id="other") as (_, bus):
        again = await bus.publish("t", b"1", idempotency_key="k")
        assert again.duplicate
        assert again.offset == first.offset
        await bus.publish("t", b"3")
        assert [record.value async for record in bus.replay("t", linearizable=True)] == [b"1", b"3"]
        # Its log goes on otherwise than that of the cluster it was copied from.
        with pytest.raises(FailedPreconditionError, match="holds the backup of cluster 'holdfast'"):
            await bus.backup(tmp_path / "backup")


async def test_a_restored_broker_becomes_a_cluster_with_a_history_of_its_own(tmp_path: Path) -> None:
    async with running(tmp_path / "live") as (_, bus):
        await work(bus, 0)
        await bus.backup(tmp_path / "backup")
        await bus.publish("t0", b"later")
    done = restore(tmp_path / "backup", tmp_path / "b1", node_id="b1")
    async with AsyncExitStack() as stack:
        addresses, brokers = {}, {}
        for node_id, port in zip(("b1", "b2", "b3"), free_ports(3, run=4), strict=True):
            client, peer = addresses[node_id] = f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"
            broker = Broker(
                make(
                    node_id=node_id,
                    listen=client,
                    peer_listen=peer,
                    data_dir=tmp_path / node_id,
                    join=node_id != "b1",
                )
            )
            brokers[node_id] = await stack.enter_async_context(broker)
        bus = await stack.enter_async_context(holdfast.connect(brokers["b1"].client_address, timeout=60))
        with pytest.raises(FailedPreconditionError, match="from before it was restored"):
            await bus.backup(tmp_path / "backup")
        alone = await bus.digest()
        assert sum(part.end_offset - part.start_offset for part in alone) == done.records
        for node_id in ("b2", "b3"):
            await bus.add_broker(node_id, client=addresses[node_id][0], peer=addresses[node_id][1])
        await eventually(bus.status, lambda status: sum(not member.learner for member in status.members) == 3)
        index = (await bus.status()).commit_index
        digests = []
        for broker in brokers.values():
            one = await stack.enter_async_context(holdfast.connect(broker.client_address, discover=False))
            digests.append(await one.digest(min_applied_index=index))
        assert digests[0] == digests[1] == digests[2]
        # The audit trail, where there is one, goes on with the new brokers.
        assert [part for part in digests[0] if part.topic != AUDIT_TOPIC] == [
            part for part in alone if part.topic != AUDIT_TOPIC
        ]
        second = await bus.backup(tmp_path / "second")  # of a follower
        assert [part.digest for part in second.partitions] == [part.digest.hex() for part in digests[0]]


async def test_a_time_is_restored_to_the_entry(tmp_path: Path) -> None:
    async with running(tmp_path / "live") as (_, bus):
        await bus.create_topic("t")
        await bus.backup(tmp_path / "backup")
        times = []
        for number in range(5):
            ack = await bus.publish("t", b"%d" % number)
            times += [record.append_time async for record in bus.replay("t", start=ack.offset)]
        await bus.backup(tmp_path / "backup")
    for number, time in enumerate(times):
        restore(tmp_path / "backup", tmp_path / f"r{number}", time=time)
        async with running(tmp_path / f"r{number}") as (_, bus):
            assert len([record async for record in bus.replay("t")]) == number + 1
    for time in (datetime(2020, 1, 1, tzinfo=UTC), datetime.now(UTC) + timedelta(hours=1)):
        with pytest.raises(StorageError, match="does not hold"):
            restore(tmp_path / "backup", tmp_path / "none", time=time)
    assert not (tmp_path / "none").exists()


async def test_a_run_copies_no_tables_after_more_entries_than_brokers_keep_for_peers(tmp_path: Path) -> None:
    async with running(tmp_path / "live", quota_bytes=64 * MIB) as (_, bus):
        await bus.create_topic("t")
        await bus.backup(tmp_path / "backup")
        for _ in range(40):
            await bus.publish("t", b"x")
        assert not (await bus.backup(tmp_path / "backup")).tables


async def test_a_log_that_does_not_reach_back_gives_a_point_of_its_own(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(Taking, "_report_stored", AsyncMock())
    backup = tmp_path / "backup"
    async with running(tmp_path / "live", quota_bytes=64 * MIB) as (broker, bus):
        await bus.create_topic("t")
        received: list[int] = []
        for number in range(3):
            await bus.publish("t", bytes(200_000))
            for _ in range(40):  # more entries than this broker keeps behind what is applied
                await bus.update_topic("t", retention_bytes=1 << 30 | number)
            await bus.backup(backup, report=received.append)
        assert max(received) < 300_000  # records are copied once
        _, expected = await now(broker)
    found = Catalog.existing(Directory(backup))
    assert all(point.tables for point in found.points)
    assert len(found.ranges()) == 3
    restore(backup, tmp_path / "last")
    assert restored_state(tmp_path / "last") == expected
    gap = found.ranges()[0].last + 1
    with pytest.raises(StorageError, match=f"does not hold log index {gap}; it holds"):
        restore(backup, tmp_path / "none", index=gap)


async def test_backups_taken_under_load_are_whole(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Retention and deletions take entries away while they are copied, and others come in."""
    monkeypatch.setattr("holdfast.rpc.features.backup.service._LOG_BYTES", 20_000)
    monkeypatch.setattr("holdfast.rpc.features.backup.service._TABLE_BYTES", 1_000)
    # Entries vanish only if the broker keeps no log for the backup. With that log, each run would also copy
    # all that the unlimited load has written during the run before, and the runs would grow ever longer.
    monkeypatch.setattr(Taking, "_report_stored", AsyncMock())
    settings = {"quota_bytes": 64 * MIB, "maintenance": {"interval_ms": 20}}
    async with running(tmp_path / "live", **settings) as (broker, bus):
        await bus.create_topic("t", partitions=2, retention_bytes=100_000)
        over = False

        async def publish() -> None:
            while not over:
                await bus.publish_many("t", [bytes(5_000)] * 10)

        async def replace_topics() -> None:
            while not over:
                await bus.create_topic("short")
                await bus.publish("short", bytes(50_000))
                await bus.delete_topic("short")

        load = [asyncio.create_task(work()) for work in (publish, publish, replace_topics)]
        taken = [await bus.backup(tmp_path / "backup", full=bool(number % 2)) for number in range(12)]
        over = True
        await asyncio.gather(*load)

        async def back_up_at_rest():
            """Return the state that a backup has copied, or None if maintenance has changed it meanwhile."""
            _, before = await now(broker)
            await bus.backup(tmp_path / "backup")
            _, after = await now(broker)
            return after if after == before else None

        expected = await eventually(back_up_at_rest)
    assert any(part.start_offset for point in taken for part in point.partitions)
    assert verify(tmp_path / "backup").problems == ()
    for point in taken[::3]:
        restore(tmp_path / "backup", tmp_path / f"at{point.index}", index=point.index)
    restore(tmp_path / "backup", tmp_path / "last")
    assert restored_state(tmp_path / "last") == expected


async def test_frequent_backups_leave_few_points(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast.backup_format.catalog._MANY", 2)
    async with running(tmp_path / "live") as (broker, bus):
        await bus.create_topic("t")
        for number in range(6):
            await bus.publish("t", b"%d" % number)
            await bus.backup(tmp_path / "backup", full=number == 3)
        last, expected = await now(broker)
    found = points(tmp_path / "backup")
    assert [bool(point.tables) for point in found] == [True, False, True, False]
    (covered,) = Catalog.existing(Directory(tmp_path / "backup")).ranges()
    assert covered[:2] == (found[0].index, last)
    assert verify(tmp_path / "backup").problems == ()
    restore(tmp_path / "backup", tmp_path / "new")
    assert restored_state(tmp_path / "new") == expected
    restore(tmp_path / "backup", tmp_path / "old", index=found[0].index + 1)


async def test_the_next_backup_completes_one_that_met_a_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LogWriter.__init__, "__defaults__", (100_000,))
    async with running(tmp_path / "live") as (broker, bus):
        await bus.create_topic("t")
        for _ in range(20):
            await bus.publish("t", bytes(50_000))
        for room in (0, 1, 4, 6):
            target = Filling(tmp_path / "backup")
            target.room = room
            with pytest.raises(StorageFullError):
                await Taking(bus._connected, target).run()
            if room:
                with pytest.raises(StorageError, match=r"incomplete.*run `holdfast backup"):
                    restore(tmp_path / "backup", tmp_path / "none")
        received: list[int] = []
        await bus.backup(tmp_path / "backup", report=received.append)
        assert max(received) < 600_000  # of 1,000,000 and more
        _, expected = await now(broker)
    assert verify(tmp_path / "backup").problems == ()
    restore(tmp_path / "backup", tmp_path / "new")
    assert restored_state(tmp_path / "new") == expected


async def test_damage_is_named_and_the_next_backup_mends_it(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    async with running(tmp_path / "live") as (broker, bus):
        await bus.create_topic("t")
        for _ in range(3):
            await bus.publish("t", b"x" * 1000)
            await bus.backup(backup)
        first, middle, last = sorted((backup / "log").iterdir())
        damaged = middle.read_bytes()
        middle.write_bytes(damaged[:20] + bytes((damaged[20] ^ 1,)) + damaged[21:])
        (problem,) = verify(backup).problems
        assert f"log/{middle.name} of the backup at {backup} is damaged; delete that file" in problem
        with pytest.raises(StorageError, match=f"log/{middle.name}"):
            restore(backup, tmp_path / "new")
        with pytest.raises(DataDirectoryError, match="did not end"):
            identity.open_store(tmp_path / "new", "holdfast", "n1", 1 << 30)
        middle.unlink()
        assert verify(backup).problems[0] == f"log/{middle.name} is missing"
        point = sorted((backup / "points").iterdir())[-1]
        point.write_bytes(point.read_bytes().replace(b'"index":', b'"indes":'))
        await bus.backup(backup)
        assert verify(backup).problems == ()
        _, expected = await now(broker)
    assert first.exists()
    assert last.exists()
    restore(backup, tmp_path / "new")  # over what did not end
    assert restored_state(tmp_path / "new") == expected


async def test_a_place_that_holds_something_else_is_refused(tmp_path: Path) -> None:
    async with running(tmp_path / "one") as (_, bus):
        await bus.create_topic("t")
        await bus.backup(tmp_path / "backup")
        (tmp_path / "files").mkdir()
        (tmp_path / "files" / "thesis.txt").write_text("mine")
        with pytest.raises(FailedPreconditionError, match=r"other files \(thesis.txt\)"):
            await bus.backup(tmp_path / "files")
        running_one = Directory(tmp_path / "backup").writing()
        with running_one, pytest.raises(FailedPreconditionError, match="is running"):
            await bus.backup(tmp_path / "backup")
    async with running(tmp_path / "two") as (_, bus):  # of the same name, emptied and begun anew
        await bus.create_topic("u")
        for _ in range(5):
            await bus.publish("u", b"")
        with pytest.raises(FailedPreconditionError, match=r"another history|not of this log"):
            await bus.backup(tmp_path / "backup")
    assert verify(tmp_path / "backup").problems == ()


async def test_a_restore_needs_an_empty_directory_and_a_backup(tmp_path: Path) -> None:
    async with running(tmp_path / "live") as (_, bus):
        await bus.backup(tmp_path / "backup")
    before = restored_state(tmp_path / "live")
    with pytest.raises(DataDirectoryError, match="is not empty"):
        restore(tmp_path / "backup", tmp_path / "live")
    assert restored_state(tmp_path / "live") == before
    for nothing in (tmp_path / "nowhere", tmp_path):
        with pytest.raises((StorageError, FailedPreconditionError), match="no backup"):
            await asyncio.to_thread(restore, nothing, tmp_path / "new")
    assert not (tmp_path / "new").exists()

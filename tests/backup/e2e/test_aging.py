"""A backup with many points notices lost files, and a run that reports success leaves it restorable."""

from __future__ import annotations

import asyncio
import random
import re
from contextlib import suppress
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from holdfast.backup import checking, pruning
from holdfast.backup_format import catalog
from holdfast.backup_format.catalog import Catalog, point_name
from holdfast.backup_format.needs import newest_restorable, referenced
from holdfast.backup_format.segments import read_tables
from holdfast.chaos.memory_target import MemoryTarget
from holdfast.cli.run import run
from holdfast.client.calls import backup_taking
from holdfast.errors import StorageError
from holdfast.storage import journal, snapshot
from tests.support.seeds import SEED

from .kit import MIB, now, purged, restored, running, take

FAULTS = ["log", "tables", "point", "point and its files", "oldest files", "interruption"]


def lose(target, fault, chance):
    """Delete files as a person or a lifecycle rule would."""
    if fault in ("log", "tables"):
        names = [chance.choice(target.names(fault))]
    elif fault == "oldest files":
        names = [name for folder in ("log", "tables", "points") for name in target.names(folder)[:2]]
    else:
        point = chance.choice(Catalog(target).points)
        files = () if fault == "point" else (*point.log, *point.tables)
        names = [point_name(point.index), *(file.name for file in files)]
    for name in names:
        target.files.pop(name, None)


def refuse_points(operation, name):
    if operation == "write" and name.startswith("points/"):
        raise StorageError("interrupted")


def keeping(target, count):
    """Return the time that keeps about this many points."""
    points = Catalog(target).points
    return points[-1].time_us - points[-count:][0].time_us


async def test_whenever_a_run_reports_success_the_newest_state_can_be_restored(tmp_path, monkeypatch):
    seed = SEED
    chance, target, pruned = random.Random(seed), MemoryTarget(), 0
    monkeypatch.setattr(catalog, "_APART_US", 0)
    monkeypatch.setattr(catalog, "_MAX_WITHOUT_TABLES", 8)
    events = [*FAULTS, "prune", "manual"] * 3
    chance.shuffle(events)
    # With this quota the broker soon trims its log, so a lost entry comes back only if a state needs it.
    async with running(tmp_path / "live", quota_bytes=64 * MIB) as (broker, bus):
        await bus.create_topic("lasting", partitions=1)
        await bus.create_topic("short", partitions=1, retention_bytes=2_000)

        async def publish():
            await bus.publish(chance.choice(["lasting", "lasting", "short"]), chance.randbytes(100))
            if chance.random() < 0.1:
                await purged(broker)

        for event in ["prune", *events]:
            while len(target.names("points")) < catalog._MANY + 15:
                await publish()
                await take(bus, target)
            await publish()
            if event == "interruption":
                target.before = refuse_points
                with pytest.raises(StorageError, match="interrupted"):
                    await take(bus, target)
                target.before = lambda operation, name: None
                del target.files[target.names("log")[-1]]
            elif event in FAULTS:
                lose(target, event, chance)
            if event == "prune" or chance.random() < 0.3:
                # A pruning refuses a base that has lost entries.
                with suppress(StorageError):
                    pruned += pruning.prune(target, keeping(target, catalog._MANY + 2)).points
            check_status(target)
            point = await take(bus, target, full=event == "manual")
            index, state = await now(broker)
            assert newest_restorable(target).index == point.index == index
            assert restored(target, None) == state, event
    assert pruned


def check_status(target):
    """Check that ``backup status`` succeeds exactly if the newest point can be restored."""
    index = Catalog(target).points[-1].index
    try:
        newest_restorable(target)
    except StorageError:
        with pytest.raises(StorageError):
            restored(target, index)
    else:
        restored(target, index)


@pytest.fixture
async def old(tmp_path, monkeypatch):
    """Take ten backups, of which a run reads only the last two."""
    monkeypatch.setattr(catalog, "_MANY", 2)
    monkeypatch.setattr(catalog, "_APART_US", 0)
    target = MemoryTarget()
    async with running(tmp_path / "live") as (broker, bus):
        await bus.create_topic("t", partitions=1)
        for number in range(10):
            await bus.publish("t", b"%d" % number)
            await take(bus, target, full=number % 2 == 0)
        yield SimpleNamespace(broker=broker, bus=bus, target=target)


async def read_by_a_run(old):
    """Publish and back up, and return the points and tables that the run has read."""
    await old.bus.publish("t", b"more")
    read = []
    old.target.before = lambda operation, name: operation == "read" and read.append(name.partition("/")[0])
    await take(old.bus, old.target)
    old.target.before = lambda operation, name: None
    return read.count("points"), read.count("tables")


@pytest.mark.parametrize("fault", ["log", "point", "point and its files", "oldest files"])
async def test_status_fails_after_a_loss_until_the_next_run_has_repaired_it(old, fault, caplog):
    lose(old.target, fault, SimpleNamespace(choice=lambda options: options[3]))
    with pytest.raises(StorageError, match=r"cannot be restored, because .* lacks log entry"):
        newest_restorable(old.target)
    point = await take(old.bus, old.target)
    assert newest_restorable(old.target) == point
    assert restored(old.target, None) == (await now(old.broker))[1]
    assert checking.verify(old.target).problems == ()
    # A lost point is no loss of data, because the run adopts its files.
    assert ("had lost" in caplog.text) == (fault != "point")
    points, tables = await read_by_a_run(old)
    assert (points <= 2, tables) == (True, 0)


async def test_status_does_not_take_an_older_point_for_the_newest(old):
    del old.target.files[old.target.names("log")[-1]]
    with pytest.raises(StorageError, match=r"its log after index \d+ are missing"):
        newest_restorable(old.target)


@pytest.mark.parametrize("harm", ["lost log", "damaged point", "lost point"])
async def test_a_restore_takes_an_older_point_only_if_told_to(old, harm, tmp_path, capsys):
    restored(old.target, None)
    *_, before, newest = Catalog(old.target).points
    if harm == "lost log":
        del old.target.files[newest.log[-1].name]
    elif harm == "damaged point":
        old.target.files[point_name(newest.index)] = b"damaged"
    else:
        del old.target.files[point_name(newest.index)]
        assert checking.verify(old.target).problems == (f"{point_name(newest.index)} is missing",)
        with pytest.raises(StorageError, match=point_name(newest.index)):
            newest_restorable(old.target)
    with pytest.raises(StorageError, match=f"index={before.index}"):
        restored(old.target, None)
    for name, content in old.target.files.items():
        (file := tmp_path / "copy" / name).parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content)
    restore = ["restore", str(tmp_path / "copy"), "--data-dir", str(tmp_path / "new")]
    assert await asyncio.to_thread(run, restore) == 1
    assert not (tmp_path / "new").exists()
    option = re.search(r"--index\s+\d+", capsys.readouterr().err)[0].split()
    assert await asyncio.to_thread(run, restore + option) == 0
    assert f"holds log index {before.index}," in capsys.readouterr().out


async def test_older_tables_do_not_rely_on_the_file_of_a_repair(tmp_path, monkeypatch):
    monkeypatch.setattr(catalog, "_APART_US", 0)
    target = MemoryTarget()
    async with running(tmp_path / "live", quota_bytes=64 * MIB) as (broker, bus):
        await bus.create_topic("lasting", partitions=1)
        await bus.create_topic("short", partitions=1)
        # The first tables need an entry that lies between two lasting ones.
        for topic in ("lasting", "short", "lasting"):
            await bus.publish(topic, b"x")
        first = await take(bus, target)
        await bus.delete_topic("short")
        await purged(broker)

        def is_trimmed():
            with broker.store.read() as r:
                return journal.read_meta(r).base_index > first.index

        # The backup follows the log without new tables, until the broker has dropped that entry.
        while not is_trimmed():
            await bus.publish("lasting", bytes(100_000))
            assert not (await take(bus, target)).tables
        del target.files[first.log[0].name]
        for file in (await take(bus, target)).tables:
            del target.files[file.name]

        with pytest.raises(StorageError, match="lacks log entry"):
            restored(target, None)
        with pytest.raises(StorageError, match=f"point {first.index} lacks log entry"):
            newest_restorable(target)
        point = await take(bus, target)
        assert restored(target, None) == (await now(broker))[1]
        assert newest_restorable(target) == point


async def test_a_pruning_does_not_hide_a_loss(old):
    lose(old.target, "point and its files", SimpleNamespace(choice=lambda points: points[5]))
    assert pruning.prune(old.target, keeping(old.target, 6)).points
    await take(old.bus, old.target)
    assert restored(old.target, None) == (await now(old.broker))[1]


async def test_a_run_after_a_pruning_reads_only_one_more_point(old):
    assert await read_by_a_run(old) == (2, 0)
    assert pruning.prune(old.target, keeping(old.target, 8)).points
    assert await read_by_a_run(old) == (3 + 1, 0)
    assert await read_by_a_run(old) == (4, 0)


async def test_the_points_of_an_earlier_release_are_checked_once(old):
    found = Catalog(old.target)
    for point in found.points:
        found.put(replace(point, listing=""))
    assert await read_by_a_run(old) == (10, 1)
    assert await read_by_a_run(old) == (1, 0)


async def test_a_run_replaces_damaged_tables_that_it_has_to_read(old):
    del old.target.files[old.target.names("tables")[0]]
    old.target.files[old.target.names("tables")[-1]] = b"damaged"
    await take(old.bus, old.target)
    assert restored(old.target, None) == (await now(old.broker))[1]


async def test_a_run_fails_and_adds_no_point_if_it_cannot_repair_the_backup(old, monkeypatch):
    lose(old.target, "oldest files", None)
    monkeypatch.setattr(backup_taking, "first_absent", lambda *_: 3)
    before = old.target.names("points")
    await old.bus.publish("t", b"more")
    with pytest.raises(StorageError, match="still lacks data from log entry 3"):
        await take(old.bus, old.target)
    assert old.target.names("points") == before


async def test_clients_and_brokers_find_the_same_references_in_tables(old):
    stream = b"".join(read_tables(old.target, Catalog(old.target).points[8].tables))
    expected = list(snapshot.referenced([stream]))
    assert len(expected) >= 9
    for size in (1, 7, len(stream)):
        assert list(referenced(stream[at : at + size] for at in range(0, len(stream), size))) == expected

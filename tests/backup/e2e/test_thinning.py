"""A pruning keeps exactly the wanted log entries, whatever interrupts or overlaps it."""

from __future__ import annotations

import asyncio
import hashlib
import itertools
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from holdfast.backup import checking, pruning, restoring, thinning
from holdfast.backup_format import catalog
from holdfast.backup_format.catalog import Catalog
from holdfast.backup_format.segments import LogWriter, find_segment, read_log
from holdfast.chaos.memory_target import MemoryTarget
from holdfast.errors import StorageError, StorageFullError
from holdfast.storage import journal

from .kit import now, purged, restored, running, take

KEEP_US = 86_400_000_000


@pytest.fixture
async def history(tmp_path, monkeypatch):
    """Take six backups whose files mix lasting and removed records. The fourth is the base to keep."""
    monkeypatch.setattr(thinning, "_STEP_BYTES", 500)
    target, states = MemoryTarget(), {}
    async with running(tmp_path / "live") as (broker, bus):
        await bus.create_topic("lasting", partitions=1)
        await bus.create_topic("short", partitions=1)
        for number in range(6):
            if number != 1:
                await bus.publish("lasting", b"lasting", key=str(number))
            if number < 3:
                await bus.publish("short", b"expired")
            elif number == 3:
                await bus.delete_topic("short")
            await purged(broker)
            point = await take(bus, target, full=number in (1, 3, 5))
            _, states[point.index] = await now(broker)
        found = Catalog(target)
        for point in found.points[:4]:
            found.put(replace(point, entry_time_us=point.entry_time_us - 2 * KEEP_US))
        points = found.points
        yield SimpleNamespace(
            broker=broker,
            bus=bus,
            target=target,
            kept={point.index: states[point.index] for point in points[3:]},
        )


def log_bytes(target):
    """Return the entries of all log files, also of those that no point names."""
    segments = [find_segment(target, name) for name in target.names("log/")]
    return b"".join(entry.value for each in segments for entry in read_log(target, [each], 1, each.last))


def check_whole(target, states):
    assert checking.verify(target).problems == ()
    for index, state in states.items():
        assert restored(target, index) == state


def at_step(target, step, action):
    """Run ``action`` before one operation of a target. The result is empty until it has run."""
    steps, ran = itertools.count(), []

    def before(operation, name):
        if next(steps) == step:
            ran.append((operation, name.partition("/")[0]))
            action()

    target.before = before
    return ran


def view(target):
    """Return the same files for another program, without the target's hook."""
    other = MemoryTarget()
    other.files = target.files
    return other


def interrupt():
    raise StorageError("interrupted")


def as_of_release_0_8(target):
    """Name the tables by their content alone."""
    found = Catalog(target)
    for point in found.points:
        tables = [replace(file, name=f"tables/{file.sha256[:32]}.zst") for file in point.tables]
        for old, new in zip(point.tables, tables, strict=True):
            target.files[new.name] = target.files.pop(old.name)
        found.put(replace(point, tables=tuple(tables)))


async def test_removed_records_leave_though_lasting_ones_share_their_files(history):
    target, before = history.target, dict(history.target.files)
    assert log_bytes(target).count(b"expired") == 3
    planned = pruning.prune(target, KEEP_US, dry_run=True)
    assert target.files == before
    assert pruning.prune(target, KEEP_US) == planned
    assert b"expired" not in log_bytes(target)
    check_whole(target, history.kept)

    touched = []
    target.before = lambda operation, name: touched.append((operation, name.partition("/")[0]))
    assert pruning.prune(target, KEEP_US).files == 0
    assert {name for operation, name in touched if operation != "list"} == {"points", "holdfast-backup.json"}
    assert {operation for operation, _ in touched} == {"list", "read"}


async def test_a_pruning_notices_that_the_target_keeps_versions(history):
    history.target.keeps_versions = True
    assert pruning.prune(history.target, KEEP_US).keeps_versions


async def test_the_only_file_is_thinned_and_the_next_backup_continues_it(tmp_path):
    target = MemoryTarget()
    async with running(tmp_path / "live") as (broker, bus):
        for topic in ("lasting", "expired"):
            await bus.create_topic(topic)
            await bus.publish(topic, f"{topic} record")
        await bus.delete_topic("expired")
        await purged(broker)
        await take(bus, target)
        assert b"expired record" in log_bytes(target)
        pruning.prune(target, 0)
        await bus.publish("lasting", b"later")
        point = await take(bus, target)
        assert not point.tables
        assert b"expired record" not in log_bytes(target)
        check_whole(target, dict([await now(broker)]))


@pytest.mark.release(but=["new names"])
@pytest.mark.parametrize("older", [False, True], ids=["new names", "names of 0.8"])
async def test_a_pruning_that_fails_at_any_operation_leaves_every_kept_state(history, monkeypatch, older):
    monkeypatch.setattr(catalog, "_MANY", 2)
    monkeypatch.setattr(catalog, "_READINGS", 1)
    if older:
        as_of_release_0_8(history.target)
        await take(history.bus, history.target, full=True)
    seen, failed = set(), set()
    for step in itertools.count():
        target = MemoryTarget(history.target.files)
        ran = at_step(target, step, interrupt)
        try:
            pruning.prune(target, KEEP_US)
        except StorageError:
            failed.update(operation for operation, _ in ran)
        else:
            assert not ran
            break
        if (files := frozenset(target.files.items())) in seen:
            continue
        seen.add(files)
        check_whole(target, history.kept)
        if len(seen) % 2:
            # A run that reads the whole catalog meets the files that the pruning has left.
            monkeypatch.setattr(catalog, "_MANY", 200)
            await take(history.bus, target)
            monkeypatch.setattr(catalog, "_MANY", 2)
            assert checking.verify(target).problems == ()
        pruning.prune(target, KEEP_US)
        found = Catalog(target)
        assert [point.index for point in found.points] == list(history.kept)
        named = {file.name for point in found.points for file in (*point.tables, *point.log)}
        assert {*target.names("log/"), *target.names("tables/")} == named
        assert b"expired" not in log_bytes(target)
        check_whole(target, dict([min(history.kept.items())]))
    assert failed == {"list", "read", "write", "delete"}
    assert len(seen) > 10


async def test_a_restore_and_a_check_pass_a_pruning_that_runs_at_any_of_their_steps(history):
    index = sorted(history.kept)[1]
    for work, expected in (
        (lambda target: restored(target, index), history.kept[index]),
        (lambda target: checking.verify(target).problems, ()),
    ):
        for step in itertools.count():
            target = MemoryTarget(history.target.files)
            ran = at_step(target, step, lambda target=target: pruning.prune(view(target), KEEP_US))
            assert work(target) == expected
            if not ran:
                break
        assert step > 10


@pytest.mark.parametrize("outer", ["pruning", "backup"])
async def test_a_backup_and_a_pruning_that_overlap_lose_no_kept_state(history, outer):
    await history.bus.publish("lasting", b"new")
    index, state = await now(history.broker)
    states = dict([min(history.kept.items()), (index, state)])
    loop, seen = asyncio.get_running_loop(), set()

    def back_up(target):
        asyncio.run_coroutine_threadsafe(take(history.bus, target), loop).result()

    def prune(target):
        pruning.prune(target, KEEP_US)

    first, second = (prune, back_up) if outer == "pruning" else (back_up, prune)
    for step in itertools.count():
        target = MemoryTarget(history.target.files)
        ran = at_step(target, step, lambda target=target: second(view(target)))
        await asyncio.to_thread(first, target)
        if not ran:
            break
        if (names := frozenset(target.files)) not in seen:
            seen.add(names)
            for index, state in states.items():
                assert restored(view(target), index) == state
        assert checking.verify(view(target)).problems == ()
        assert b"expired" not in log_bytes(view(target))
    assert step > 5


async def test_two_prunings_that_overlap_lose_no_entry(history, monkeypatch):
    # The broker must not be the one that supplies the entries again.
    monkeypatch.setattr(journal, "read_values", partial(values_after, max(history.kept), journal.read_values))
    seen = set()
    for step in itertools.count():
        target = MemoryTarget(history.target.files)
        ran = at_step(target, step, lambda target=target: pruning.prune(view(target), KEEP_US))
        with suppress(StorageError):
            pruning.prune(target, KEEP_US)
        if not ran:
            break
        # Only a lock could keep the other pruning from running between the check and the write of the base.
        if ran != [("write", "points")]:
            assert Catalog(view(target)).missing() == []
        if (files := frozenset(target.files.items())) not in seen:
            seen.add(files)
            if Catalog(view(target)).missing():
                await take(history.bus, view(target), full=True)
            check_whole(view(target), dict([min(history.kept.items())]))
    assert len(seen) > 1


def values_after(index, read_values, reader, first, *more):
    return read_values(reader, max(first, index + 1), *more)


async def test_a_later_erasure_still_applies_to_the_rewritten_entries(history, tmp_path):
    await history.bus.erase("lasting", "0")
    await take(history.bus, history.target)
    pruning.prune(history.target, KEEP_US)
    done = restoring.restore(history.target, tmp_path / "new", index=min(history.kept))
    assert done.erased == 1
    async with running(tmp_path / "new") as (_, bus):
        assert [record.key async for record in bus.replay("lasting")] == [b"2", b"3"]


async def test_nothing_is_pruned_if_a_file_with_a_wanted_entry_is_damaged(history):
    target = history.target
    name = target.names("log/")[2]
    target.files[name] = hashlib.sha256(target.files[name]).digest()
    before = dict(target.files)
    with pytest.raises(StorageError, match=f"nothing was pruned, because {name}"):
        pruning.prune(target, KEEP_US)
    assert target.files == before


async def test_a_file_stays_if_it_lacks_a_wanted_entry(history):
    found = Catalog(target := history.target)
    (old,) = (point := found.points[2]).log
    # The lasting record is the file's first entry. Keep the file's range, so that only its content tells.
    writer = LogWriter(target)
    writer.add([entry for entry in read_log(target, [old], 1, old.last) if b"lasting" not in entry.value] * 2)
    writer.flush()
    (new,) = writer.segments
    found.put(replace(point, log=(replace(new, first=old.first),)))
    with pytest.raises(StorageError, match=f"lacks log entry {old.first}"):
        pruning.prune(target, KEEP_US)
    assert {old.name, new.name} <= target.files.keys()


async def test_a_full_target_is_given_space_before_a_file_is_rewritten(history):
    def full(operation, name):
        if operation == "write" and name.startswith("log/"):
            raise StorageFullError("no space")

    history.target.before = full
    with pytest.raises(StorageFullError):
        pruning.prune(history.target, KEEP_US)
    assert len(history.target.names("tables/")) == 2


async def test_files_that_overlap_fill_each_others_gaps(history):
    entries = list(read_log(history.target, Catalog(history.target).log(), 1, 1000))
    writer = LogWriter(target := MemoryTarget())
    for part in (entries[::3], entries[1:-4], entries[2::3], entries[-4:]):
        writer.add(part)
        writer.flush()
    assert list(read_log(target, writer.segments, 1, 1000)) == entries


async def test_the_work_does_not_grow_with_the_kept_points(tmp_path, monkeypatch):
    monkeypatch.setattr(catalog, "_MANY", 2)
    monkeypatch.setattr(catalog, "_MAX_WITHOUT_TABLES", 2)
    monkeypatch.setattr(catalog, "_APART_US", 0)
    target, reads = MemoryTarget(), []
    async with running(tmp_path / "live") as (_, bus):
        await bus.create_topic("t", partitions=1)
        for count in (10, 9):
            for _ in range(count):
                await bus.update_topic("t", retention_bytes=1 << 30)
                await bus.publish("t", b"x")
                await take(bus, target)
            points = Catalog(target).points
            copy = MemoryTarget(target.files)
            await take(bus, copy)
            keep = Catalog(view(copy)).points[-1].time_us - points[3].time_us
            assert pruning.prune(copy, keep).points == 3
            reads.append(copy.reads)
    assert reads[0] == reads[1]


async def test_a_file_that_was_copied_again_is_pruned_without_a_trace(history, monkeypatch):
    monkeypatch.setattr(LogWriter.__init__, "__defaults__", (1,))
    monkeypatch.setattr(catalog, "_MANY", 2)
    target, points = MemoryTarget(), []
    for number in range(6):
        if number == 3:
            del target.files[target.names("log/")[0]]
        await history.bus.publish("lasting", b"more")
        points.append(await take(history.bus, target, full=True))
    pruning.prune(target, points[-1].time_us - points[1].time_us)
    check_whole(target, dict([await now(history.broker)]))

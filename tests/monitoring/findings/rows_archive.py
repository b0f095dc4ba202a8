"""The rows about the archive and backups."""

from unittest.mock import Mock

import pytest

from holdfast import GroupDefinition, Nack, Retry
from holdfast.backup_format.catalog import Catalog
from holdfast.cluster.archive.ownership import trace_name
from holdfast.errors import DeadlineExceededError, StorageFullError, UnavailableError
from holdfast.file_stores.targets import Directory
from tests.support.waiting import eventually

from .scene import row

UNKNOWN = "abcd/1/000000000001.chunks"


async def archive(scene, *, archived=True):
    """Found a cluster whose topic `old` has one record, and return its archive's folder."""
    bus = await scene.begin(archive={"delete_after_ms": 0})
    await bus.set_archive(folder := scene.folder / "archive")
    await bus.create_topic("old", partitions=1, archive_after_ms=1 if archived else 0)
    await bus.publish("old", b"1", key="ada")
    if archived:
        await eventually(lambda: bus.verify_archive("old"), lambda it: it.records)
    return folder


async def unmount(scene):
    """Take the archive's folder away before the first upload, and return the function that mounts it."""
    folder = await archive(scene, archived=False)
    away = folder.rename(scene.folder / "away")
    await scene.bus.change_topic("old", archive_after_ms=1)
    return lambda: away.rename(folder)


@row("archive_uploads", "ArchiveFails", status=1)
async def an_archive_that_is_not_mounted(scene):
    mount = await unmount(scene)
    yield
    mount()


@row("archive_unconfirmed", status=1)
async def a_broker_that_starts_without_the_archive(scene):
    mount = await unmount(scene)
    await scene.start("n1")
    yield
    mount()


@row("archive_behind", "ArchiveBehind", "ArchiveFails", status=1, minutes=17)
async def hours_without_the_archive(scene):
    mount = await unmount(scene)
    scene.skip(3 * 3600)
    yield
    mount()


@row("archive_deletions", status=1)
async def credentials_that_cannot_delete(scene):
    await archive(scene)

    def refuse(*_):
        raise UnavailableError("permission denied")

    scene.patch.setattr(Directory, "delete", refuse)
    await scene.bus.delete_topic("old")
    yield
    scene.patch.undo()


@row("archive_reads", "ArchiveDamaged", "ArchiveFails", status=1)
async def a_damaged_object(scene):
    next((await archive(scene)).rglob("*.chunks")).write_bytes(b"rot")
    await scene.bus.verify_archive()
    assert "holdfast archive forget TOPIC" in (yield).advice
    await scene.run("holdfast archive forget old --yes")


@row("erase_stuck", "EraseStuck", status=1, minutes=17)
async def an_erase_beside_an_unknown_object(scene):
    Directory(await archive(scene)).write(UNKNOWN, b"")
    with pytest.raises(DeadlineExceededError):
        await scene.bus.erase("old", "bob", timeout=1)
    assert UNKNOWN in (yield).advice
    await scene.run("holdfast archive unknown --delete --yes")
    await scene.doctor(lambda found: list(found) == ["vacuum"])
    await scene.stop("n1")
    await scene.run(f"holdfast vacuum --data-dir {scene.folder / 'n1'}")
    await scene.start("n1")


@row("archive_unknown", status=1)
async def an_unknown_object(scene):
    Directory(await archive(scene)).write(UNKNOWN, b"")
    await scene.start("n1")
    yield
    await scene.run("holdfast archive unknown --delete --yes")


@row("archive_local", status=1)
async def a_dead_letter_topic_that_should_be_archived(scene):
    await archive(scene, archived=False)
    await scene.bus.create_topic("dead", archive_after_ms=1)
    await scene.bus.create_group(
        "billing", GroupDefinition(topics=["orders"], dead_letter="dead", retry=Retry(attempts=1))
    )
    await scene.bus.publish("orders", b"1")
    (record,) = await scene.bus.receive("billing", wait=30)
    await scene.bus.settle(nacks=[Nack(record.token)])
    yield
    await scene.run("holdfast dead-letter discard dead --yes")
    await scene.bus.change_topic("dead", archive_after_ms=0)


@row("archive_twin", status=1)
async def the_trace_of_a_copy(scene):
    Directory(folder := await archive(scene)).write(trace_name(b"twin", b"saltsalt"), b"")
    await scene.start("n1")
    yield
    await scene.run(f"holdfast archive set {folder} --take-over --yes")


@row("backup_stopped", "BackupStopped", minutes=1)
async def a_backup_whose_target_is_full(scene):
    """The broker sends the second backup whole, so only the client knows that it has failed."""
    bus = await scene.begin()
    await scene.back_up()
    scene.skip(27 * 3600)
    scene.patch.setattr(Catalog, "add", Mock(side_effect=StorageFullError("no space")))
    with pytest.raises(StorageFullError):
        await bus.backup(scene.folder / "backups")
    yield
    scene.patch.undo()
    await bus.backup(scene.folder / "backups")


@row("archive_inherited", status=1)
async def expired_objects_after_a_recovery(scene):
    folder = await archive(scene)
    await scene.bus.close()
    await scene.stop("n1")
    await scene.run(f"holdfast recover {scene.folder / 'n1'} --yes")
    await scene.start("n1")
    scene.bus = await scene.connect()
    await scene.bus.delete_topic("old")
    yield
    await scene.run(f"holdfast archive set {folder} --take-over --yes")

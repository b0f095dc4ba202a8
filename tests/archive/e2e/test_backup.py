"""A backup is complete without the archive, and a restored cluster has an archive of its own."""

import json
import os
import shutil
from unittest.mock import patch

import grpc
import pytest

from holdfast import backup
from holdfast.backup.new_archive import NewArchive
from holdfast.cli.commands import backup as commands
from holdfast.client.calls import backup_taking as taking
from holdfast.errors import (
    ConfigurationError,
    FailedPreconditionError,
    InvalidArgumentError,
    StorageError,
    UnavailableError,
)
from holdfast.rpc.features.archive.engine import Archive
from holdfast.rpc.features.archive.jobs import ArchiveChecking
from holdfast.rpc.features.backup import objects as backup_objects
from holdfast.rpc.features.retention.job import Retention
from holdfast.v1 import cluster_pb2
from tests.support.archiving_broker import KEY, archiving, files, holds_key, running
from tests.support.brokers import Client

from .kit import restored_records


def copies(folder):
    return sorted((folder / "backup" / "archive").iterdir())


def flip_a_bit(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


async def test_a_backup_is_complete_without_the_archive(tmp_path):
    async with archiving(tmp_path, partitions=3) as site:
        await site.bus.publish("t", os.urandom(600_000), "large")
        await site.archive()
        first, at_first = await site.bus.backup(tmp_path / "backup"), await site.records()
        await site.publish()
        await site.archive()
        await site.publish()
        received, records = [], await site.records()
        await site.bus.backup(tmp_path / "backup", report=received.append)
        assert received[-1] < 100_000, "an object is copied once"
    shutil.rmtree(tmp_path / "archive")
    assert backup.verify(tmp_path / "backup").problems == ()
    assert await restored_records(tmp_path, "newest") == records
    assert await restored_records(tmp_path, "first", index=first.index) == at_first


async def test_an_archive_is_neither_in_a_data_directory_nor_at_a_mistyped_url(tmp_path, monkeypatch):
    async with archiving(tmp_path) as site:
        for place in (tmp_path / "data", (tmp_path / "data" / "archive").as_uri()):
            with pytest.raises(InvalidArgumentError, match="inside the data directory"):
                await site.bus.set_archive(place)
        await site.bus.backup(tmp_path / "backup")
    monkeypatch.chdir(tmp_path)
    for place, cause in (("new/archive", "inside the data directory"), ("s3:/bucket", "a URL such as")):
        with pytest.raises(ConfigurationError, match=cause):
            backup.restore("backup", "new", archive=place)
        assert not (tmp_path / place).exists()


async def test_a_restored_cluster_never_touches_the_old_archive(tmp_path, monkeypatch, capsys):
    async with archiving(tmp_path) as site:
        await site.archive()
        await site.bus.backup(tmp_path / "backup")
    before = files(tmp_path / "archive")
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ConfigurationError, match="--archive"):
        backup.restore("backup", "new")
    with pytest.raises(FailedPreconditionError, match="not empty"):
        backup.restore("backup", "new", archive="archive")
    with (
        patch.object(NewArchive, "finish", side_effect=StorageError("interrupted")),
        pytest.raises(StorageError),
    ):
        backup.restore("backup", "new", archive="own")
    commands.restore("backup", tmp_path / "new", archive="own", as_json=True)
    assert json.loads(capsys.readouterr().out)["archive"] == str(tmp_path / "own")
    with pytest.raises(FailedPreconditionError, match="not empty"):
        backup.restore("backup", "another", archive="own")
    async with running(tmp_path / "new") as site:
        with pytest.raises(FailedPreconditionError, match="another cluster"):
            await site.set_archive(tmp_path / "archive", take_over=True)
        await site.publish()
        await site.archive()
        assert (await site.bus.erase("t", KEY)).records == 6
        await site.bus.delete_topic("t")
        await site.node[Archive].cleaner.collect(at_once={each.topic_id for each in site.objects()})
    assert files(tmp_path / "own") == {}
    assert files(tmp_path / "archive") == before


async def test_a_cluster_whose_archive_is_unused_is_restored_without_one(tmp_path):
    async with archiving(tmp_path) as site:
        await site.archive()
        await site.bus.delete_topic("t")
        await site.bus.backup(tmp_path / "backup")
        assert site.objects()
    backup.restore(tmp_path / "backup", tmp_path / "new")
    async with running(tmp_path / "new") as site:
        assert (site.node[Archive].location(), site.objects()) == (None, [])


async def test_every_moment_around_an_erase_is_restored_without_the_key(tmp_path):
    async with archiving(tmp_path) as site:
        await site.archive()
        await site.publish()
        first = await site.bus.backup(tmp_path / "backup")
        # The erase deletes this second object before any backup has copied it.
        await site.archive()
        await site.bus.erase("t", KEY)
        last, records = await site.bus.backup(tmp_path / "backup"), await site.records()
    for index in range(first.index, last.index + 1):
        assert await restored_records(tmp_path, f"at{index}", index=index) == records
        assert not holds_key(tmp_path / f"at{index}")


async def test_a_backup_follows_an_erase_that_deletes_an_object_under_it(tmp_path, monkeypatch):
    async with archiving(tmp_path) as site:
        await site.archive()
        download, keys = backup_objects._download, [KEY]

        async def late(node, row):
            if keys:
                await site.bus.erase("t", keys.pop())
            return await download(node, row)

        monkeypatch.setattr(backup_objects, "_download", late)
        await site.bus.backup(tmp_path / "backup")
        assert await restored_records(tmp_path, "new") == await site.records(without=KEY)


async def test_a_backup_that_would_lack_records_fails(tmp_path, monkeypatch):
    monkeypatch.setattr(taking, "_PATIENCE_S", 0.3)
    async with archiving(tmp_path) as site:
        await site.archive()
        released = Client(site.broker.client_address)
        with pytest.raises(grpc.aio.AioRpcError, match="this client cannot back up"):
            _ = [part async for part in released.cluster.Backup(cluster_pb2.BackupRequest())]
        await released.close()
        path = tmp_path / "archive" / site.objects()[0].name
        for harm, kind, text in (
            (flip_a_bit, StorageError, "chunks is damaged"),
            (os.unlink, StorageError, "chunks is missing"),
            (lambda _: shutil.rmtree(tmp_path / "archive"), UnavailableError, "cannot copy archived"),
        ):
            harm(path)
            with pytest.raises(kind, match=text):
                await site.bus.backup(tmp_path / "backup")
    assert not (tmp_path / "backup" / "points").exists()


async def test_a_damaged_copy_is_reported_and_copied_again(tmp_path):
    place = tmp_path / "backup"
    async with archiving(tmp_path) as site:
        await site.archive()
        await site.bus.backup(place)
        for harm, text in ((flip_a_bit, "is damaged"), (os.unlink, "lacks archive object 1")):
            harm(copies(tmp_path)[0])
            (problem,) = backup.verify(place).problems
            assert text in problem
            with pytest.raises(StorageError, match=text):
                await restored_records(tmp_path, "new")
        with pytest.raises(StorageError, match="nothing was pruned"):
            backup.prune(place, keep=0)
        await site.bus.backup(place)
        assert await restored_records(tmp_path, "new") == await site.records()


async def test_pruning_removes_only_the_objects_that_no_kept_state_needs(tmp_path):
    place = tmp_path / "backup"
    async with archiving(tmp_path) as site:
        await site.archive()
        await site.bus.backup(place)
        erased = copies(tmp_path)
        await site.bus.erase("t", KEY)
        await site.bus.backup(place, full=True)
        await site.publish()
        await site.archive()
        await site.bus.backup(place)
        before = copies(tmp_path)
        backup.prune(place, keep=0)
        assert erased[0] not in copies(tmp_path)
        assert len(site.objects()) == len(copies(tmp_path)) < len(before)
        assert backup.verify(place).problems == ()
        assert await restored_records(tmp_path, "new") == await site.records()


def test_a_restored_archive_takes_no_location_with_credentials(tmp_path):
    with pytest.raises(InvalidArgumentError, match="must not hold credentials") as caught:
        NewArchive(f"file://{tmp_path}/new?signature=secret", tmp_path / "data")
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize("by", ["retention", "deletion"])
async def test_records_are_restored_whose_objects_came_and_went_between_backups(tmp_path, by):
    place = tmp_path / "backup"
    async with archiving(tmp_path, partitions=2) as site:
        await site.archive()
        await site.bus.backup(place)
        await site.publish()
        await site.archive()
        records, index = await site.records(), site.broker.bridge.progress.applied_index
        await (
            site.bus.update_topic("t", retention_ms=1) if by == "retention" else site.bus.delete_topic("t")
        )
        await Retention(site.node).run_once()
        await site.node[Archive].cleaner.collect(at_once={each.topic_id for each in site.objects()})
        assert not files(tmp_path / "archive")
        await site.bus.backup(place)
        backup.prune(place, keep=0)
        assert await restored_records(tmp_path, "new", index=index) == records
        await site.bus.create_topic("later")
        await site.bus.backup(place, full=True)
    backup.prune(place, keep=0)
    assert (copies(tmp_path), backup.verify(place).problems) == ([], ())


async def test_a_backup_and_a_restore_count_no_erased_records(tmp_path, capsys):
    place = tmp_path / "backup"
    async with archiving(tmp_path) as site:
        await site.archive()
        first = await site.bus.backup(place)
        await site.bus.erase("t", KEY)
        await site.bus.backup(place)
    commands.list_points(str(place), as_json=True)
    before, after = (json.loads(line)["records"] for line in capsys.readouterr().out.splitlines())
    older = backup.restore(place, tmp_path / "older", index=first.index, archive=tmp_path / "a")
    newest = backup.restore(place, tmp_path / "newest", archive=tmp_path / "b")
    assert (older.records, newest.records) == (before - 3, after)


async def test_an_outage_that_only_a_backup_meets_shows_in_the_status(tmp_path, monkeypatch):
    monkeypatch.setattr(taking, "_PATIENCE_S", 0)
    async with archiving(tmp_path) as site:
        await site.archive()
        checking = ArchiveChecking(site.node)
        await checking.run_once()
        away = (tmp_path / "archive").rename(tmp_path / "away")
        with pytest.raises(UnavailableError):
            await site.bus.backup(tmp_path / "backup")
        await checking.run_once()
        assert "is missing" in (await site.bus.archive_status()).unconfirmed.get("n1", "")
        away.rename(tmp_path / "archive")
        await checking.run_once()
        assert not (await site.bus.archive_status()).unconfirmed

"""A backup holds every archive object that its restores need, or else it fails. The brokers are simulated."""

import asyncio
import tempfile
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from holdfast import backup
from holdfast.errors import FailedPreconditionError, StorageError
from holdfast.rpc.features.archive.engine import Archive
from holdfast.rpc.features.backup import objects
from holdfast.storage import archive, identity
from holdfast.v1 import cluster_pb2, log_pb2
from tests.support.archiving_broker import files

from .kit import VALUES, Cluster, archived_values


class Site(Cluster):
    """Has archived ``VALUES`` in one object. The cleaning job leaves dead objects for an hour."""

    def __init__(self, folder):
        super().__init__(nodes=1)
        self.folder, self.place = folder, folder / "backup"
        self.keep_dead_objects()
        self.begin()
        self.archived()

    def archive(self, *values):
        self.publish(values)
        return self.archived()

    def back_up(self, **options):
        return self.client(lambda bus: bus.backup(self.place, **options))

    def copies(self):
        return sorted((self.place / "archive").glob("*"))

    def restored(self, **options):
        folder = Path(tempfile.mkdtemp(dir=self.folder))
        backup.restore(self.place, folder / "data", archive=folder / "archive", **options)
        store = identity.open_store(folder / "data", "sim", "n1", 1 << 30)
        try:
            return archived_values(store, files(folder / "archive"))
        finally:
            store.close()


@pytest.fixture
def site(tmp_path, caplog):
    made = Site(tmp_path)
    yield made
    made.close()
    assert not [record for record in caplog.get_records("call") if record.exc_info]


@pytest.mark.parametrize("spare_bytes", [-1, 0, 1])
def test_an_object_arrives_whole_wherever_its_last_piece_ends(site, monkeypatch, spare_bytes):
    monkeypatch.setattr(objects, "_PIECE_BYTES", site.rows()[0].size + spare_bytes)
    site.back_up()
    assert (site.restored(), backup.verify(site.place).problems) == (VALUES, ())


@pytest.mark.parametrize("lost", [0, 1, 2])
def test_a_backup_notices_a_lost_copy_and_fetches_only_that_object(site, lost):
    site.archive(b"second")
    values = site.archive(b"third")
    site.back_up()
    site.copies()[lost].unlink()
    assert f"lacks archive object {lost + 1}" in backup.verify(site.place).problems[0]
    reads = site.leader[Archive].read = AsyncMock(wraps=site.leader[Archive].read)
    site.back_up()
    assert [call.args[0] for call in reads.call_args_list] == [site.rows()[lost].name]
    assert site.restored() == values


def test_a_pruning_removes_dead_objects_and_keeps_one_that_was_still_open_at_the_base(site):
    async def before(method, name):
        if method == "write" and name.endswith(".chunks"):
            del site.bucket.before
            await asyncio.sleep(5)

    site.back_up()
    (dead,) = site.copies()
    site.expire()
    site.bucket.before = before
    site.publish([b"slow"])
    site.wait(lambda: site.bucket.before is not before)
    site.back_up(full=True)
    site.archived()
    site.back_up()
    backup.prune(site.place, keep=0)
    assert (site.restored(), dead.exists()) == ([b"slow"], False)


@pytest.mark.parametrize("harm", ["missing", "changed", "exchanged"])
def test_a_backup_that_would_lack_records_fails_and_reports_the_object(site, harm):
    site.archive(b"a")
    site.archive(b"b")
    _, row, other = site.rows()
    stored = site.bucket.objects
    if harm == "missing":
        del stored[row.name]
    else:
        assert row.size == other.size
        stored[row.name] = stored[row.name][:-1] + b"?" if harm == "changed" else stored[other.name]
    with pytest.raises(StorageError, match=f"would lack records, because archive object {row.name}"):
        site.back_up()
    assert site.leader[Archive].query(archive.damaged_numbers) == [row.number]
    assert not (site.place / "points").exists()


@pytest.mark.parametrize("harm", ["none", "missing", "changed", "cut after a chunk"])
def test_a_dead_object_is_copied_only_if_it_is_intact_and_never_fails_a_backup(site, harm):
    (name,), stored = site.objects(), site.bucket.objects
    first_chunk = site.leader[Archive].query(lambda r: next(archive.scan_chunks(r)))
    site.expire()
    data = stored.pop(name)
    if harm != "missing":
        stored[name] = {"none": data, "changed": data[:-1] + b"?"}.get(harm, data[: first_chunk.length])
    site.back_up()
    assert [each.read_bytes() for each in site.copies()] == ([data] if harm == "none" else [])


@pytest.mark.parametrize("row", ["stays", "is deleted"])
def test_a_backup_begins_again_if_an_object_expires_under_it(site, row):
    async def before(method, name):
        if method == "read" and name.endswith(".chunks"):
            del site.bucket.before
            await site.leader.submit(
                log_pb2.Op(update_topic={"name": "t", "limits": {"retention_ms": 1}}), 5, None
            )
            await asyncio.sleep(6)
            assert [each.is_dead for each in site.rows()] == ([True] if row == "stays" else [])
            site.bucket.objects.pop(name, None)

    site.keep_dead_objects(3_600 if row == "stays" else 0)
    site.bucket.before = before
    site.back_up()
    assert (site.restored(), backup.verify(site.place).problems) == ([], ())


def test_a_client_that_knows_no_archive_is_refused_while_any_record_is_archived(site):
    async def parts():
        listed = site.leader[Archive].query(lambda r: objects.list_objects(r, cluster_pb2.BackupEnd()))
        return [part async for part in objects.object_parts(site.leader, cluster_pb2.BackupRequest(), listed)]

    site.expire()
    assert site.at_leader(parts()) == []
    site.archive(b"new")
    with pytest.raises(FailedPreconditionError, match="this client cannot back up"):
        site.at_leader(parts())

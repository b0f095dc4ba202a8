"""An erase finishes only when no object holds the erased bytes, and it keeps all other records."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
import zstandard

from holdfast.cluster.configuration import applied_configuration
from holdfast.errors import DeadlineExceededError, UnavailableError
from holdfast.rpc.features.archive import purging
from holdfast.rpc.features.archive.engine import Archive
from holdfast.rpc.features.archive.object_search import ObjectSearch
from holdfast.rpc.features.retention.job import Retention
from holdfast.storage import archive
from holdfast.v1 import log_pb2

from .kit import VALUES, Cluster, archived_values

SECRET = b"12 St James's Square"


class Site(Cluster):
    """Has an archive, and the topics ``t`` and ``u``. The cleaning job leaves dead objects for an hour."""

    def __init__(self):
        super().__init__(nodes=1)
        self.keep_dead_objects()
        self.leader[Archive].cleaner.late_upload_s = 300.0
        self.set()
        self.client(lambda bus: bus.create_topic("u", partitions=1))

    def publish_secret(self, topic="t"):
        self.client(lambda bus: bus.publish(topic, SECRET, "ada"))

    def archive_secret(self):
        """Make one object of four chunks. The first chunk holds the secret."""
        self.publish_secret()
        self.publish()
        self.limit(archive_after_ms=1)
        self.archived()
        (name,) = self.objects()
        return name

    def holds_secret(self):
        reader = zstandard.ZstdDecompressor().stream_reader
        contents = (self.bucket.objects[name] for name in self.objects())
        return any(SECRET in reader(data, read_across_frames=True).read() for data in contents)

    def erase(self, topic="t"):
        return self.client(lambda bus: bus.erase(topic, "ada", timeout=30))

    def erase_waits(self, reason, topic="t"):
        with pytest.raises(DeadlineExceededError, match=reason):
            self.client(lambda bus: bus.erase(topic, "ada", timeout=4))

    def values(self):
        return archived_values(self.leader.store, self.bucket.objects)


@pytest.fixture
def site(caplog, monkeypatch):
    # The search of whole objects leaves a purge little to do. It is skipped after any fault of the store.
    monkeypatch.setattr(ObjectSearch, "advance", AsyncMock(side_effect=TimeoutError))
    made = Site()
    yield made
    made.close()
    assert not [record for record in caplog.get_records("call") if record.exc_info]


def before_the_first_call(monkeypatch, owner, name, action):
    """Await ``action`` when a coroutine function is called for the first time."""
    stock = getattr(owner, name)

    async def late(*arguments):
        monkeypatch.setattr(owner, name, stock)
        await action()
        return await stock(*arguments)

    monkeypatch.setattr(owner, name, late)


def test_only_the_objects_with_erased_bytes_are_replaced(site):
    first = site.archive_secret()
    site.publish()
    site.client(lambda bus: bus.change_topic("u", archive_after_ms=1))
    site.publish_secret("u")
    site.archived()
    site.client(lambda bus: bus.change_topic("u", retention_ms=1))
    site.wait(lambda: any(row.is_dead for row in site.rows()))
    others = set(site.objects()) - {first}
    assert site.erase().warnings == ()
    assert site.values() == 2 * VALUES
    assert first not in site.objects()
    assert others < set(site.objects()), "backups may need the dead object of the other topic"


def test_a_purge_fetches_the_chunks_of_an_object_together(site, monkeypatch):
    site.archive_secret()
    reads = site.leader[Archive].read = AsyncMock(wraps=site.leader[Archive].read)
    before_the_first_call(monkeypatch, purging, "_move", AsyncMock(side_effect=reads.reset_mock))
    site.erase()
    assert (reads.call_count, site.values(), site.holds_secret()) == (1, VALUES, False)


@pytest.mark.parametrize("records", ["archived", "expired"])
def test_an_erase_purges_a_topic_whose_archiving_was_turned_off(site, records):
    site.archive_secret()
    site.limit(archive_after_ms=0)
    if records == "expired":
        site.client(lambda bus: bus.create_topic("other", archive_after_ms=1, retention_ms=4_000))
        site.client(lambda bus: bus.publish("other", b"unrelated"))
        site.expire()
        site.wait(lambda: sum(row.is_dead for row in site.rows()) == 2)
    site.erase("?")
    assert (site.holds_secret(), site.values()) == (False, VALUES if records == "archived" else [])


def test_an_erase_waits_until_the_objects_of_a_deleted_topic_are_gone(site, monkeypatch):
    site.archive_secret()
    with monkeypatch.context() as paused:
        # A large topic is removed in steps, and these have not reached the object yet.
        paused.setattr("holdfast.cluster.state.topic_ops.purge_topic", Mock())
        paused.setattr(Retention, "run_once", AsyncMock(return_value=1.0))
        site.client(lambda bus: bus.delete_topic("t"))
        site.erase_waits("still removing the archived records of a deleted topic", "u")
    site.erase("u")
    assert site.objects() == []


def test_a_download_that_was_damaged_on_its_way_does_not_replace_the_intact_object(site, monkeypatch):
    async def damaged(name, start, length):
        del site.bucket.read
        return (await site.bucket.read(name, start, length))[:-1] + b"?"

    async def fail_once():
        site.bucket.read = damaged

    site.archive_secret()
    before_the_first_call(monkeypatch, purging, "_move", fail_once)
    site.erase()
    assert (site.values(), site.holds_secret()) == (VALUES, False)


@pytest.mark.parametrize("step", ["_move", "download_together"])
def test_retention_may_remove_the_chunks_that_a_purge_is_about_to_move(site, monkeypatch, step):
    async def expire():
        await site.leader.submit(
            log_pb2.Op(update_topic={"name": "t", "limits": {"retention_ms": 1}}), 5, None
        )
        site.keep_dead_objects(0)
        while site.rows():
            await asyncio.sleep(1)

    site.archive_secret()
    before_the_first_call(monkeypatch, purging, step, expire)
    site.erase()
    assert (site.values(), site.holds_secret()) == ([], False)


@pytest.mark.parametrize("stored", ["no chunk", "the chunks before the key"])
def test_an_erase_waits_for_an_upload_that_has_read_the_key(site, monkeypatch, stored):
    async def before(method, name):
        if method == "write" and name.endswith(".chunks"):
            del site.bucket.before
            await asyncio.sleep(3)

    if stored != "no chunk":
        monkeypatch.setattr("holdfast.rpc.features.archive.jobs.MAX_BATCHES", 4)
    site.publish()
    site.publish_secret()
    site.bucket.before = before
    site.limit(archive_after_ms=1)
    site.wait(lambda: site.bucket.before is not before)
    site.erase()
    assert not site.holds_secret()
    site.wait(lambda: site.leader[Archive].query(lambda r: archive.archived_below(r, 1, 0)) > len(VALUES))
    assert (site.values(), site.holds_secret()) == (VALUES, False)


def test_an_erase_does_not_wait_for_an_object_whose_upload_never_began(site):
    async def give_up():
        async with site.leader[Archive].new_object(1):
            pass

    site.at_leader(give_up())
    site.erase()
    assert site.rows() == []


def test_an_erase_waits_for_an_interrupted_upload_also_if_later_uploads_fail(site):
    late = {}

    async def time_out(name, data):
        if not name.endswith(".chunks"):
            return await write(name, data)
        late.setdefault("first", {name: data})
        raise UnavailableError("no answer")

    site.publish_secret()
    site.publish()
    write, site.bucket.write, site.leader[Archive].cleaner.late_upload_s = site.bucket.write, time_out, 12.0
    site.limit(archive_after_ms=1)
    site.wait(lambda: late)
    site.sim.world.at(site.sim.world.now + 11, lambda: site.bucket.objects.update(late["first"]))
    site.erase_waits("an interrupted upload")
    site.erase()
    site.sim.run_for(8)
    assert not site.holds_secret()


def test_an_erase_neither_deletes_nor_overlooks_the_objects_of_a_former_cluster(site, monkeypatch):
    name = site.archive_secret()
    recovered = replace(site.leader[Archive].query(applied_configuration), history=b"new")
    monkeypatch.setattr("holdfast.rpc.features.archive.cleaning.applied_configuration", lambda _: recovered)
    site.erase_waits(f"{name}. They belong to the cluster from before")
    assert (name in site.objects(), site.values()) == (True, VALUES)


def test_an_erase_names_the_objects_that_the_store_refuses_to_delete(site):
    name = site.archive_secret()
    site.bucket.delete = AsyncMock(side_effect=UnavailableError("403"))
    site.erase_waits(f"{name}. They stay because 403")
    del site.bucket.delete
    site.erase()
    assert (site.values(), site.holds_secret()) == (VALUES, False)


def test_an_outage_holds_up_only_an_erase_in_a_topic_that_uses_the_archive(site):
    site.limit(archive_after_ms=3_600_000)
    site.bucket.down = True
    assert "could not be checked" in site.erase("u").warnings[0]
    site.erase_waits("the archive is unavailable", "*")


@pytest.mark.parametrize(
    ("topic", "folder", "waits"),
    [("u", "ab/2", True), ("u", "ab/1", False), ("t", "ab/2", True), ("t", "{own}/2", False)],
)
def test_an_erase_waits_for_the_unknown_objects_that_may_hold_its_topic(site, topic, folder, waits):
    site.limit(archive_after_ms=1)
    own = archive.folder_of(site.leader[Archive].query(applied_configuration).history)
    name = f"{folder.format(own=own)}/000000000001-{'0' * 16}.chunks"
    site.bucket.objects[name] = b""
    if waits:
        site.erase_waits(name, topic)
    else:
        site.erase(topic)
    assert name in site.objects()


def test_an_erase_of_archived_records_warns_if_the_store_keeps_versions(site):
    site.archive_secret()
    site.bucket.keeps_versions = True
    assert "versions" in site.erase().warnings[0]
    assert site.erase("u").warnings == ()

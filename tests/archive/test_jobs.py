"""The archive's jobs on three brokers in virtual time. Some names end with reports from other systems."""

import asyncio
from unittest.mock import Mock

import pytest
import zstandard

from holdfast.cluster.archive.ownership import MARKER, unconfirmed
from holdfast.cluster.archive.planning import Sizes
from holdfast.errors import FailedPreconditionError, InvalidArgumentError, UnavailableError
from holdfast.rpc.features.archive.bucket import MemoryBucket
from holdfast.rpc.features.archive.engine import Archive
from holdfast.rpc.process.malloc import MMAP_BYTES
from holdfast.storage import archive, journal, partitions
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2
from tests.support.sim_quota import MIB, QUOTA, fill, shrinks_to

from .kit import VALUES, Cluster


@pytest.fixture
def cluster(caplog):
    made = Cluster()
    yield made
    made.front.close()
    assert made.front.loops.errors == []
    assert not [record for record in caplog.get_records("call") if record.exc_info]


def test_young_records_stay_and_an_idle_cluster_makes_no_requests_between_traces_litestream_242_422(cluster):
    cluster.begin()
    assert cluster.archived() == VALUES
    cluster.limit(archive_after_ms=60_000)
    cluster.publish([b"young"])
    cluster.sim.run_for(3)
    cluster.bucket.requests.clear()
    cluster.sim.run_for(15)
    assert (cluster.bucket.requests, cluster.local()) == ({}, 1)


@pytest.mark.parametrize("fault", ["lost", "changed", "down"])
def test_nothing_is_evicted_without_an_intact_upload_pulsar_22839(cluster, fault):
    async def write(name, data):
        cluster.bucket.down = fault == "down"
        if fault != "lost":
            cluster.bucket.objects[name] = data[::-1]

    cluster.publish()
    cluster.set()
    cluster.bucket.write = write
    cluster.limit(archive_after_ms=1)
    cluster.sim.run_for(3)
    assert cluster.local() == len(VALUES)
    assert ("down" if fault == "down" else "intact") in cluster.leader[Archive].problem
    assert archive.next_number(cluster.leader.store.writer()) < 10, "the job pauses after a failure"
    del cluster.bucket.write
    cluster.bucket.down = False
    assert cluster.archived() == VALUES
    cluster.wait(lambda: len(cluster.objects()) == 1 and not cluster.leader[Archive].problem)


@pytest.mark.parametrize("refused", [True, False], ids=["wrong credentials", "unshared directory"])
def test_a_half_configured_archive_evicts_nothing_redpanda_14479_29674(cluster, refused):
    name = cluster.sim.followers()[0].node_id
    own = cluster.places[name] = MemoryBucket()
    own.down = refused
    cluster.begin()
    cluster.sim.run_for(3)
    assert (cluster.local(), cluster.objects()) == (len(VALUES), [])
    assert f"until broker {name} can read" in cluster.leader[Archive].problem
    own.down, own.objects = False, cluster.bucket.objects
    assert cluster.archived() == VALUES


def test_a_broker_that_fails_later_is_reported_and_holds_nothing_up(cluster):
    cluster.begin()
    cluster.archived()
    name, leader = cluster.sim.followers()[0].node_id, cluster.leader
    cluster.sim.crash(name)
    check = {
        "node_id": name,
        "url": "/archive",
        "marker": leader[Archive].location().marker,
        "problem": "403",
    }
    cluster.at_leader(leader.submit(log_pb2.Op(check_archive=check), 5, None))
    cluster.publish()
    assert cluster.archived() == 2 * VALUES
    assert unconfirmed(leader.topology.configuration, leader[Archive].location(), False) == {name: "403"}


@pytest.mark.parametrize("by", ["retention", "deletion"])
def test_removed_records_leave_no_objects_pulsar_9962_16687(cluster, by):
    cluster.begin()
    cluster.archived()
    if by == "retention":
        cluster.limit(retention_ms=1)
    else:
        cluster.client(lambda bus: bus.delete_topic("t"))
    cluster.sim.run_for(2.5)
    assert cluster.objects(), "backups and lagging brokers get their time"
    cluster.wait(lambda: not list(archive.scan_objects(cluster.leader.store.writer())))
    assert not cluster.objects()


def test_objects_stay_until_every_member_knows_that_they_are_dead(cluster):
    cluster.begin()
    cluster.archived()
    name, before = cluster.sim.followers()[0].node_id, dict(cluster.bucket.objects)
    cluster.sim.crash(name)
    cluster.limit(retention_ms=1)
    cluster.wait(lambda: f"broker {name} is behind" in cluster.leader[Archive].problem)
    assert cluster.bucket.objects == before
    cluster.sim.start(name)
    cluster.wait(lambda: not cluster.objects() and not cluster.leader[Archive].problem)


def test_a_new_leader_goes_on_and_only_reports_a_very_late_upload(cluster):
    late = {}

    async def hang(name, data):
        late[name] = data
        await asyncio.Event().wait()

    cluster.publish()
    cluster.set()
    cluster.bucket.write = hang
    cluster.limit(archive_after_ms=1)
    cluster.wait(lambda: late)
    del cluster.bucket.write
    cluster.sim.crash(deposed := cluster.sim.leader().node_id)
    assert cluster.archived() == VALUES
    cluster.sim.start(deposed)
    cluster.sim.run_for(5)
    assert cluster.leader[Archive].cleaner.listing_at <= cluster.leader.clock.monotonic() + 600
    foreign = {"ab/1/000000000009.chunks": b"", f"{min(late)}.txt": b""}
    kept = cluster.bucket.objects | foreign
    cluster.bucket.objects |= late | foreign
    found = cluster.client(lambda bus: bus.unknown_archive_objects())
    assert found == sorted([*late, "ab/1/000000000009.chunks"])
    assert cluster.bucket.objects == kept | late
    cluster.client(lambda bus: bus.delete_unknown_archive_objects(list(late)))
    assert cluster.bucket.objects == kept


@pytest.mark.parametrize("then", ["nothing", "a new leader", "more failures"])
def test_an_erase_outlasts_an_upload_that_was_given_up(cluster, then):
    sim, bucket, late = cluster.sim, cluster.bucket, {}

    async def time_out(name, data):
        late[name] = data
        raise UnavailableError("no answer")

    for process in cluster.front.processes.values():
        process.archive.cleaner.late_upload_s = 12.0
    cluster.client(lambda bus: bus.publish("t", b"secret", "ada"))
    cluster.set()
    bucket.write = time_out
    cluster.limit(archive_after_ms=1)
    cluster.wait(lambda: late)
    sim.world.at(sim.world.now + 10, lambda: bucket.objects.update(late))
    if then != "more failures":
        del bucket.write
    if then == "a new leader":
        sim.crash(deposed := sim.leader().node_id)
        sim.elect()
        sim.start(deposed)
    assert cluster.client(lambda bus: bus.erase("t", "ada", timeout=60)).records == 1
    sim.run_for(10)
    assert not [n for n in cluster.objects() if b"secret" in zstandard.decompress(bucket.objects[n])]


def test_the_cleaning_rests_while_many_dead_objects_wait(cluster, monkeypatch):
    cluster.set()
    rows = [archive.ObjectRow(n, 1, b"", cluster.leader.bridge.stamp_us(), False, 1) for n in range(10_000)]
    scan = Mock(return_value=(0, rows))
    cluster.leader[Archive].cleaner._delete_after_us = 60_000_000
    monkeypatch.setattr("holdfast.rpc.features.archive.cleaning._dead_objects", scan)
    cluster.sim.run_for(15)
    assert scan.call_count == 2


@pytest.mark.parametrize("table", [Table.INDEX, Table.JOURNAL])
def test_the_leader_repairs_its_damage_before_the_upload(cluster, table):
    cluster.publish()
    cluster.sim.run_for(1)
    store = cluster.leader.store
    row = partitions.index_at(store.writer(), 1, 0, 0)
    if table is Table.INDEX:
        assert store.damage(table, partitions.row_key(row), 3)
    else:
        assert store.damage(table, journal.row_key(row.log_index), 8 * (row.position + row.length - 1))
    cluster.set()
    cluster.limit(archive_after_ms=1)
    assert cluster.archived() == VALUES


def test_a_broker_with_an_empty_disk_copies_only_local_data(cluster):
    cluster.begin()
    cluster.archived()
    name, chunks = (
        cluster.sim.followers()[0].node_id,
        list(archive.scan_chunks(cluster.leader.store.writer())),
    )
    cluster.bucket.down = True
    cluster.sim.crash(name)
    cluster.sim.wipe(name)
    cluster.sim.start(name)
    cluster.wait(lambda: list(archive.scan_chunks(cluster.sim.nodes[name].store.writer())) == chunks)
    assert not cluster.sim.nodes[name].store.writer().count(Table.REFS)


def test_a_second_cluster_is_refused_the_location_litestream_454(cluster):
    cluster.set()
    other, before = Cluster(seed=2), dict(cluster.bucket.objects)
    other.places = cluster.places
    with pytest.raises(FailedPreconditionError, match="another cluster"):
        other.set()
    other.front.close()
    assert cluster.bucket.objects == before


@pytest.mark.parametrize("has_partial_copy", [False, True])
def test_the_late_marker_of_an_earlier_attempt_does_not_stop_the_archive(cluster, has_partial_copy):
    cluster.at_leader(cluster.leader[Archive].prepare("/archive"))
    late = cluster.bucket.objects.pop(MARKER)
    cluster.begin()
    objects = cluster.bucket.objects
    assert objects[MARKER] != late
    if has_partial_copy:
        objects |= {name: late[:5] for name in objects if name.startswith(MARKER)}
    objects[MARKER] = late
    cluster.publish()
    assert cluster.archived() == 2 * VALUES


def test_a_location_that_loses_the_markers_copy_is_not_set(cluster, monkeypatch):
    write = cluster.bucket.write

    async def write_only_marker(name, data):
        if not name.startswith(f"{MARKER}."):
            await write(name, data)

    monkeypatch.setattr(cluster.bucket, "write", write_only_marker)
    with pytest.raises(FailedPreconditionError, match="has not kept the file"):
        cluster.set()


def test_the_archive_moves_only_to_a_complete_copy(cluster):
    cluster.begin()
    cluster.archived()
    for url in "", "relative/path", "file://here", "s3://key:secret@bucket", "/a\nb":
        with pytest.raises(InvalidArgumentError):
            cluster.set(url)
    copy = cluster.places["/copy"] = MemoryBucket()
    copy.objects[MARKER] = cluster.bucket.objects[MARKER]
    with pytest.raises(FailedPreconditionError, match="lacks"):
        cluster.set("/copy")
    copy.objects, cluster.bucket = dict(cluster.bucket.objects), copy
    cluster.set("/copy/")
    cluster.publish()
    assert cluster.archived() == 2 * VALUES


def test_archiving_frees_a_full_disk_whose_log_entries_are_shared(cluster):
    for node in cluster.sim.nodes.values():
        node.store._quota = QUOTA
    cluster.client(lambda bus: bus.create_topic("kept", partitions=1))
    count = cluster.client(lambda bus: fill(bus, lambda _: [("t", None, 200_000), ("kept", None, 10)]))
    cluster.set()
    cluster.limit(archive_after_ms=1)
    assert shrinks_to(cluster, MIB)
    cluster.publish([b"more"])
    cluster.client(lambda bus: bus.delete_topic("kept"))
    assert list(map(len, cluster.archived())) == [200_000] * count + [4]


def test_a_full_object_fits_into_a_buffer_that_the_allocator_reuses():
    assert Sizes().object_bytes + Sizes().chunk_bytes < MMAP_BYTES

"""The leader deletes an object only if no member, no twin and no upload can need it."""

from contextlib import nullcontext
from unittest.mock import AsyncMock

import pytest

from holdfast.cluster.archive.ownership import MARKER
from holdfast.errors import UnavailableError
from holdfast.rpc.features.archive import cleaning
from holdfast.rpc.features.archive.engine import Archive
from holdfast.storage import archive
from holdfast.v1 import log_pb2
from tests.archive.kit import without_salts

from .kit import VALUES, Cluster

STRAY = "ab/1/000000000009.chunks"


@pytest.fixture
def archiving(caplog):
    """Give a function that starts a cluster, and archives ``VALUES`` in one object."""
    made = []

    def start(nodes=1, **options):
        made.append(cluster := Cluster(nodes=nodes, **options))
        cluster.begin()
        cluster.archived()
        return cluster

    yield start
    for cluster in made:
        cluster.close()
    assert not [record for record in caplog.get_records("call") if record.exc_info]


def status(cluster):
    return cluster.client(lambda bus: bus.archive_status())


def collect(cluster, **options):
    return cluster.at_leader(cluster.leader[Archive].cleaner.collect(**options))


def fail_an_upload(cluster):
    """Archive one more record, after an upload whose file has arrived without an answer."""

    async def time_out(name, data):
        del cluster.bucket.write
        cluster.bucket.objects[name] = b"failed"
        raise UnavailableError("no answer")

    cluster.bucket.write = time_out
    cluster.publish([b"more"])
    cluster.wait(lambda: b"failed" in cluster.bucket.objects.values())


@pytest.mark.parametrize("names", [without_salts, nullcontext])
def test_a_dead_object_stays_for_the_set_time_because_backups_need_it(archiving, names):
    with names():
        cluster = archiving()
    cluster.keep_dead_objects(10)
    cluster.expire()
    cluster.sim.run_for(9)
    assert cluster.objects()
    cluster.sim.run_for(4)
    assert not cluster.objects()


def test_one_cleaning_deletes_all_due_objects_without_a_pause_if_no_member_is_behind(archiving):
    cluster = archiving(nodes=3)
    cluster.keep_dead_objects()
    cluster.expire()
    cluster.publish([b"more"])
    cluster.archived()
    cluster.expire()
    cluster.keep_dead_objects(0)
    began = cluster.sim.world.now
    collect(cluster)
    assert cluster.objects() == []
    assert cluster.sim.world.now - began < 0.5


def test_a_failed_upload_is_deleted_before_the_dead_objects(archiving):
    cluster = archiving()
    cluster.keep_dead_objects()
    (dead,) = cluster.objects()
    cluster.expire()
    fail_an_upload(cluster)
    cluster.wait(lambda: b"failed" not in cluster.bucket.objects.values())
    assert dead in cluster.objects()


@pytest.mark.parametrize("failed", [True, False])
def test_the_leader_looks_for_late_objects_soon_only_after_a_failed_upload(archiving, monkeypatch, failed):
    monkeypatch.setattr(cleaning, "_LIST_AGAIN_S", 5.0)
    cluster = archiving()
    cluster.expire()
    cluster.bucket.delete = AsyncMock(side_effect=UnavailableError("403"))
    if failed:
        fail_an_upload(cluster)
    cluster.sim.run_for(7)
    del cluster.bucket.delete
    cluster.bucket.objects[STRAY] = b""
    cluster.sim.run_for(8)
    assert status(cluster).unknown_objects == failed


def test_a_listing_reports_only_the_missing_objects_that_hold_records(archiving, caplog):
    cluster = archiving()
    cluster.keep_dead_objects()
    cluster.expire()
    cluster.publish([b"more"])
    cluster.archived()
    for name in cluster.objects():
        del cluster.bucket.objects[name]
    cluster.client(lambda bus: bus.unknown_archive_objects())
    assert status(cluster).damaged_objects == 1
    assert f"wrong size: 1, such as {cluster.rows()[-1].name}" in caplog.text


def test_the_status_counts_the_unknown_objects_that_an_operator_has_left(archiving):
    cluster = archiving()
    cluster.bucket.objects |= dict.fromkeys([STRAY, f"{STRAY}.part"], b"")
    names = cluster.client(lambda bus: bus.unknown_archive_objects())
    cluster.client(lambda bus: bus.delete_unknown_archive_objects(names[:1]))
    assert status(cluster).unknown_objects == 1


def test_a_member_that_is_connected_but_confirms_nothing_is_named(archiving):
    cluster = archiving(nodes=3)
    before, name = cluster.objects(), cluster.sim.followers()[0].node_id
    cluster.keep_dead_objects()
    cluster.sim.pause(name)
    cluster.expire()
    with pytest.raises(UnavailableError, match=f"broker {name} is behind"):
        collect(cluster, at_once={1})
    assert cluster.objects() == before


def test_an_absent_member_and_a_failed_upload_hold_up_no_erase_in_another_topic(archiving):
    cluster = archiving(nodes=3)
    cluster.client(lambda bus: bus.create_topic("u", archive_after_ms=1))
    cluster.sim.crash(cluster.sim.followers()[0].node_id)
    fail_an_upload(cluster)
    cluster.sim.run_for(5)
    assert cluster.client(lambda bus: bus.erase("u", "ada", timeout=5)).warnings == ()
    assert b"failed" in cluster.bucket.objects.values()


def test_the_member_that_is_furthest_behind_decides_which_objects_stay(archiving):
    cluster = archiving(nodes=5)
    cluster.keep_dead_objects()
    cluster.expire()
    needed = []
    for name in (away := [node.node_id for node in cluster.sim.followers()[:2]]):
        cluster.publish([name.encode()])
        cluster.archived()
        cluster.sim.run_for(2)
        needed += [row.name for row in cluster.rows() if row.used]
        cluster.sim.crash(name)
        cluster.expire()
        cluster.sim.run_for(2)
    cluster.keep_dead_objects(0)
    with pytest.raises(UnavailableError, match=f"broker {away[0]} is behind"):
        collect(cluster)
    assert cluster.objects() == needed


def test_a_new_leader_keeps_the_objects_of_a_member_that_has_never_answered_it(archiving):
    cluster = archiving(nodes=3)
    before, former = cluster.objects(), cluster.sim.leader().node_id
    cluster.sim.crash(former)
    cluster.expire()
    cluster.wait(lambda: f"broker {former} is behind" in cluster.leader[Archive].problem)
    assert cluster.objects() == before


def test_an_object_that_another_leader_fills_during_a_cleaning_stays(archiving):
    cluster = archiving()
    cleaner = cluster.leader[Archive].cleaner
    settle, cleaner.late_upload_s = cleaner.settle, 0.0

    async def leave_open(op):
        await settle(log_pb2.SettleObjectsOp(forget=op.forget))

    # The cleaning now meets an open object, as if another leader had opened it after the closing step.
    cleaner.settle = leave_open
    cluster.publish([b"open"])
    cluster.archived()
    cluster.sim.run_for(8)
    assert cluster.rows()[-1].is_open
    assert cluster.archived() == [*VALUES, b"open"]


def test_a_failed_upload_without_a_salt_spares_the_object_that_a_twin_has_stored_under_its_name(archiving):
    async def time_out(name, data):
        del cluster.bucket.write
        cluster.bucket.objects[name] = b"twin"
        raise UnavailableError("no answer")

    cluster = archiving()
    cluster.leader[Archive].twins.interval_s = 60.0
    cluster.sim.run_for(3)
    cluster.bucket.write = time_out
    with without_salts():
        cluster.publish([b"real"])
        assert cluster.archived() == [*VALUES, b"real"]
    cluster.wait(lambda: all(row.used for row in cluster.rows()))
    assert b"twin" in cluster.bucket.objects.values()


def test_an_empty_mount_point_gets_no_records(archiving):
    cluster = archiving()
    mounted, cluster.bucket.objects = cluster.bucket.objects, {}
    cluster.publish([b"more"])
    cluster.sim.run_for(5)
    assert (cluster.local(), cluster.bucket.objects) == (1, {})
    cluster.bucket.objects = mounted
    assert cluster.archived() == [*VALUES, b"more"]


def test_an_empty_mount_point_proves_neither_a_deletion_nor_that_no_object_is_unknown(archiving):
    cluster = archiving()
    mounted, cluster.bucket.objects = cluster.bucket.objects, {}
    cluster.expire()
    cluster.sim.run_for(8)
    with pytest.raises(UnavailableError, match=MARKER):
        cluster.at_leader(cluster.leader[Archive].cleaner.find_unknown())
    cluster.bucket.objects = mounted
    cluster.wait(lambda: not cluster.rows())
    assert cluster.objects() == []
    assert cluster.leader[Archive].query(archive.damaged_numbers) == []

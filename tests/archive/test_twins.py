"""A copy of a cluster runs on the original's archive, in virtual time."""

import asyncio
from dataclasses import replace
from functools import partial
from unittest.mock import Mock

import pytest

from holdfast.chaos.sim import services
from holdfast.chaos.sim.clients.twin import Twin
from holdfast.cluster.archive.ownership import TRACES, trace_name
from holdfast.cluster.configuration import Parent
from holdfast.errors import FailedPreconditionError, HoldfastError, UnavailableError
from holdfast.rpc.features.archive.bucket import MemoryBucket
from holdfast.rpc.features.archive.engine import Archive
from holdfast.storage import archive

from .kit import VALUES, Cluster, Original, archiving


class Copy(Original):
    def __init__(self, snapshot, bucket):
        self.sim, self.front = snapshot.cluster, snapshot.front
        snapshot.start(bucket.objects)
        self.attach(bucket)
        self.sim.elect()


@pytest.fixture
def keep():
    """Close the clusters at the end."""
    made = []
    yield lambda cluster: made.append(cluster) or cluster
    for cluster in made:
        cluster.front.close()
        assert cluster.front.loops.errors == []


def test_twins_archive_side_by_side_and_delete_nothing_until_the_operator_decides(keep):
    real = keep(archiving())
    copy = keep(Copy(Twin(real.sim), real.bucket))
    copy.sim.run_for(2)
    real.publish([b"real"])
    real.archived()
    copy.publish([b"copy"])
    assert copy.archived() == [*VALUES, b"copy"]
    copy.client(lambda bus: bus.delete_topic("t"))
    copy.sim.run_for(8)
    assert real.archived() == [*VALUES, b"real"]
    before = real.objects()
    real.limit(retention_ms=1)
    real.sim.run_for(8)
    for each in (real, copy):
        assert each.knows_twin()
        with pytest.raises(FailedPreconditionError, match="Stop the other version"):
            each.delete(each.unknown() or ["ab/1/000000000001.chunks"])
    assert real.objects() == before
    real.take_over()
    real.wait(lambda: len(real.objects()) == 1)
    real.delete(real.unknown())
    assert (real.objects(), real.knows_twin()) == ([], False)


def test_an_old_copy_spares_new_objects_also_after_a_take_over(keep):
    real = keep(archiving())
    snapshot = Twin(real.sim)
    real.publish([b"real"])
    real.archived()
    real.sim.run_for(2)
    copy = keep(Copy(snapshot, real.bucket))
    copy.sim.run_for(3)
    assert copy.knows_twin()
    copy.publish([b"copy"])
    copy.archived()
    copy.take_over()
    copy.sim.run_for(8)
    assert len(copy.unknown()) == 1
    assert real.archived() == [*VALUES, b"real"]


def test_an_erase_on_the_copy_of_an_idle_cluster_waits(keep):
    real = keep(archiving())
    real.client(lambda bus: bus.publish("t", b"secret", "ada"))
    real.archived()
    snapshot = Twin(real.sim)
    real.sim.run_for(2)
    copy = keep(Copy(snapshot, real.bucket))
    with pytest.raises(HoldfastError, match="Stop the other version"):
        copy.client(lambda bus: bus.erase("t", "ada", timeout=8))
    assert real.archived() == [*VALUES, b"secret"]


def test_a_copy_spares_the_upload_that_was_open_in_its_snapshot(keep):
    real, snapshots = keep(archiving()), []

    async def before(method, name):
        if method == "write" and name.endswith(".chunks") and not snapshots:
            await asyncio.sleep(0.1)
            snapshots.append(Twin(real.sim))

    real.bucket.before = before
    real.publish([b"open"])
    real.archived()
    real.sim.run_for(2)
    keep(Copy(snapshots[0], real.bucket)).sim.run_for(8)
    assert real.archived() == [*VALUES, b"open"]


def test_a_copy_notices_the_original_long_before_a_short_deletion_delay_has_passed(keep, monkeypatch):
    monkeypatch.setattr(services, "Archive", partial(services.Archive, delete_after_ms=12_000))
    real = keep(Cluster(nodes=1))
    real.set()
    snapshot = Twin(real.sim)
    real.bucket.requests.clear()
    real.sim.run_for(5)
    assert real.bucket.requests["write"] == 1, "the leader leaves no more traces than the delay needs"
    copy = keep(Copy(snapshot, real.bucket))
    copy.sim.run_for(2)
    assert copy.knows_twin()


def test_a_take_over_on_the_wrong_twin_gives_the_other_time_to_object(keep):
    real = keep(archiving())
    copy = keep(Copy(Twin(real.sim), real.bucket))
    real.sim.run_for(2)
    copy.client(lambda bus: bus.delete_topic("t"))
    copy.sim.run_for(6)
    copy.take_over()
    for each in 3 * (copy, real):
        each.sim.run_for(1.5)
    assert (real.archived(), copy.knows_twin()) == (VALUES, True)


def test_a_copy_that_mounts_the_archive_at_another_path_still_finds_the_original(keep):
    real = keep(archiving())
    snapshot = Twin(real.sim)
    real.publish([b"real"])
    real.archived()
    real.sim.run_for(2)
    copy = keep(Copy(snapshot, MemoryBucket()))
    copy.places["/mnt"] = real.bucket
    copy.client(lambda bus: bus.set_archive("/mnt"))
    with pytest.raises(FailedPreconditionError, match="Stop the other version"):
        copy.delete(copy.unknown())
    assert real.archived() == [*VALUES, b"real"]


@pytest.mark.parametrize(("traces", "runs"), [(2, False), (8, True)])
def test_a_parent_that_was_declared_gone_is_a_twin_if_it_keeps_leaving_traces(keep, traces, runs):
    child = keep(archiving())
    stock, parents = child.leader[Archive].ownership_rows, (Mock(Parent, history=b"old"),)
    child.leader[Archive].ownership_rows = lambda: (replace(stock()[0], parents=parents), stock()[1])
    child.leader[Archive].cleaner._delete_after_us = 0
    child.limit(retention_ms=1)
    for number in range(traces):
        child.bucket.objects[trace_name(b"old", bytes([number]) * 8)] = b""
        child.sim.run_for(1.2)
        assert child.objects()
    child.sim.run_for(6)
    assert (child.knows_twin(), bool(child.objects())) == (runs, runs)


def test_a_new_leader_knows_the_twin_and_the_traces_of_its_predecessor(keep):
    real = keep(archiving(nodes=3))
    trace = f"{TRACES}/ab-{'1' * 16}"
    real.bucket.objects |= {trace: b"", f"{TRACES}/.DS_Store": b""}
    real.sim.crash(real.sim.leader().node_id)
    real.sim.elect()
    real.sim.run_for(1)
    assert real.leader[Archive].twins.found == [trace]


@pytest.mark.parametrize("refused", ["write", "delete"])
def test_neither_a_long_fault_nor_a_slow_move_looks_like_a_twin(keep, monkeypatch, refused):
    async def before(method, name):
        if method == refused:
            raise UnavailableError("403")

    monkeypatch.setattr("holdfast.cluster.state.archive_ops.MAX_TRACES", 3)
    real = keep(archiving())
    moved = real.places["/moved"] = MemoryBucket()
    moved.objects, real.bucket.before = dict(real.bucket.objects), before
    real.sim.run_for(8)
    assert (real.knows_twin(), real.leader[Archive].problem) == (False, "403")
    del real.bucket.before
    real.sim.run_for(6)
    assert sum(name.startswith(TRACES) for name in real.bucket.objects) <= 2
    assert len(real.leader[Archive].query(archive.read_location).traces) == 3
    real.client(lambda bus: bus.set_archive("/moved"))
    real.sim.run_for(2)
    assert not real.knows_twin()


def test_only_unknown_objects_can_be_deleted(keep, monkeypatch):
    monkeypatch.setattr("holdfast.rpc.features.archive.service._MAX_LISTED", 100)
    real = keep(archiving())
    own, strays = real.objects(), [f"ab/1/{number:012}.chunks" for number in range(250)]
    real.bucket.objects |= dict.fromkeys(strays, b"")
    for name in (own[0], f"./{own[0]}", f"../{strays[0]}", "holdfast-archive", ""):
        with pytest.raises(FailedPreconditionError, match="not an unknown object"):
            real.delete([strays[0], name])
    assert real.unknown() == strays
    real.delete(strays)
    assert real.objects() == own

"""Each check before a deletion or a write holds by itself, when no other check has raised the alarm."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from holdfast.cluster.archive import ownership
from holdfast.cluster.archive.ownership import TRACES, trace_name
from holdfast.cluster.configuration import Configuration, Parent
from holdfast.cluster.levels import LATEST
from holdfast.errors import DeadlineExceededError, FailedPreconditionError, NoLeaderError, UnavailableError
from holdfast.rpc.features.archive.engine import Archive
from holdfast.storage import archive, chunks
from holdfast.v1 import log_pb2

from .kit import archiving

OLD_TRACE, OLD_OBJECT = trace_name(b"\xab", b"saltsalt"), "ab/1/000000000001.chunks"


@pytest.fixture
def real():
    """Give a cluster with one object, whose next regular look for twins is a minute away."""
    cluster = archiving()
    cluster.leader[Archive].twins.interval_s = 60.0
    cluster.sim.run_for(3)
    yield cluster
    cluster.front.close()
    assert cluster.front.loops.errors == []


def pretend(cluster, **changes):
    """Make the archive's code see a configuration as a promotion or a recovery leaves it."""
    stock = cluster.leader[Archive].ownership_rows
    cluster.leader[Archive].ownership_rows = lambda: (replace(stock()[0], **changes), stock()[1])


def traces(cluster):
    return {name for name in cluster.bucket.objects if name.startswith(TRACES)}


@pytest.mark.parametrize("writer", ["a twin", "a dismissed twin", "a fenced parent", None])
def test_a_fresh_trace_keeps_expired_objects(real, writer):
    if writer:
        real.bucket.objects[OLD_TRACE] = b""
    if writer == "a dismissed twin":
        real.take_over()
    elif writer == "a fenced parent":
        pretend(real, parents=(Mock(Parent, history=b"\xab"),))
    real.limit(retention_ms=1)
    real.sim.run_for(10)
    assert bool(real.objects()) == bool(writer)


@pytest.mark.parametrize("reason", ["twin", "unfenced parent", "recovered"])
def test_an_unknown_object_stays_while_another_cluster_may_need_it(real, reason):
    real.bucket.objects[OLD_OBJECT] = b""
    if reason == "twin":
        real.bucket.objects[OLD_TRACE] = b""
    elif reason == "recovered":
        pretend(real, history=b"new")
    else:
        pretend(real, parents=(Mock(Parent, history=b"\xab"),), unfenced=(Mock(),))
    with pytest.raises(FailedPreconditionError, match="--take-over"):
        real.delete([OLD_OBJECT])
    assert OLD_OBJECT in real.bucket.objects


@pytest.mark.parametrize("unfenced", [(), (Mock(),)])
def test_a_parent_passes_on_its_objects_and_its_take_over_only_once_it_is_fenced(unfenced):
    child = Configuration((), history=b"new", parents=(Mock(Parent, history=b"\xab"),), unfenced=unfenced)
    location = log_pb2.ArchiveLocation(histories=[b"\x01", b"\xab"], taken_over_by=b"\xab")
    for history in location.histories:
        assert ownership.may_delete(child, location, archive.ObjectRow(1, 1, history, 0)) == (not unfenced)
    assert ownership.protected_folders(child, location) == ({"01", "ab"} if unfenced else set())
    assert ownership.twin_traces(child, location, [OLD_TRACE]) == ([] if unfenced else [OLD_TRACE])


def test_a_recovered_copy_changes_no_object_and_no_trace(real, monkeypatch):
    pretend(real, history=b"new")
    recovered, before = real.leader[Archive].ownership_rows()[0], dict(real.bucket.objects)
    monkeypatch.setattr("holdfast.rpc.features.archive.cleaning.applied_configuration", lambda _: recovered)
    real.at_leader(real.leader[Archive].twins.leave_trace("copy"))
    real.publish([b"copy"])
    real.sim.run_for(3)
    real.limit(retention_ms=1)
    real.sim.run_for(10)
    assert real.bucket.objects == before


def test_a_deposed_leader_judges_neither_objects_nor_traces(real, monkeypatch):
    monkeypatch.setattr(type(real.leader.bridge), "barrier", AsyncMock(side_effect=NoLeaderError("deposed")))
    for judge in (real.leader[Archive].cleaner.find_unknown, real.leader[Archive].twins.look):
        with pytest.raises(NoLeaderError):
            real.at_leader(judge())


def test_a_move_does_not_dismiss_a_twin(real):
    real.places["/alias"], real.bucket.objects[OLD_TRACE] = real.bucket, b""
    real.client(lambda bus: bus.set_archive("/alias"))
    assert real.knows_twin()


def test_the_store_keeps_a_trace_while_writes_fail(real):
    real.bucket.write = AsyncMock(side_effect=UnavailableError("403"))
    for _ in range(3):
        with pytest.raises(UnavailableError):
            real.at_leader(real.leader[Archive].twins.leave_trace("real"))
    assert traces(real)


def test_a_taken_name_without_a_salt_proves_a_twin_also_after_an_earlier_take_over(real):
    real.take_over()
    with real.leader.store.read() as reader:
        name = f"{real.objects()[0].rpartition('/')[0]}/{archive.next_number(reader):012}.chunks"
    real.bucket.objects[name] = b"twin"
    real.unknown()
    assert (real.knows_twin(), real.bucket.objects[name]) == (True, b"twin")


def test_the_objects_of_a_dismissed_twin_can_be_deleted_also_after_a_second_take_over(real):
    name = f"{real.objects()[0].rpartition('/')[0]}/000000000099.chunks"
    real.bucket.objects[name] = b"twin"
    assert (real.unknown(), real.knows_twin()) == ([name], True)
    for _ in range(2):
        real.take_over()
    real.delete(real.unknown())
    assert name not in real.objects()


@pytest.mark.parametrize(("real", "suffix"), [(5, ""), (LATEST, ""), (LATEST, ".part")], indirect=["real"])
def test_a_failed_upload_leaves_no_file(real, suffix):
    async def write(name, data):
        del real.bucket.write
        if "-" in name:
            real.sim.world.at(
                real.sim.world.now + 5, lambda: real.bucket.objects.update({name + suffix: data})
            )
            raise UnavailableError("no answer")
        # Without a salt, the leader deletes only what the store has confirmed.
        real.bucket.objects[name] = data[::-1]

    real.bucket.write, real.leader[Archive].cleaner.late_upload_s = write, 8.0
    real.publish([b"more"])
    real.sim.run_for(15)
    assert (real.local(), len(real.objects())) == (0, 2)


def test_chunks_that_were_erased_since_their_download_are_not_uploaded_again(real):
    real.client(lambda bus: bus.publish("t", b"secret", "ada"))
    real.archived()
    store = real.leader[Archive]
    first, *_, last = store.query(lambda r: list(archive.scan_chunks(r)))
    kept, erased = (chunks.Packed(chunk, real.at_leader(store.download(chunk))) for chunk in (first, last))
    real.client(lambda bus: bus.erase("t", "ada"))
    with pytest.raises(FailedPreconditionError):
        real.at_leader(store.relocate([kept, erased]))
    assert not [data for data in real.bucket.objects.values() if erased.data in data]


def test_an_erase_names_an_unknown_object_in_the_folder_of_its_topic(real):
    name = f"{real.objects()[0].rpartition('/')[0]}/000000000001.chunks"
    real.bucket.objects[name] = b""
    with pytest.raises(DeadlineExceededError, match=name):
        real.client(lambda bus: bus.erase("t", "ada", timeout=5))


def test_a_cluster_knows_its_own_traces_after_its_location_is_set_again(real):
    real.set()
    assert real.at_leader(real.leader[Archive].twins.is_alone(5))

"""A failed download tells a lost object from an absent store, and from records that have just expired."""

import asyncio

import pytest

from holdfast.errors import UnavailableError
from holdfast.rpc.features.archive.engine import Archive
from holdfast.storage import archive
from holdfast.storage.chunks import DamagedChunkError

from .kit import VALUES, Cluster


@pytest.fixture
def cluster():
    made = Cluster(nodes=1)
    made.begin()
    made.archived()
    yield made
    made.close()


def first_chunk(cluster):
    return cluster.leader[Archive].query(lambda r: next(archive.scan_chunks(r)))


def download(cluster, chunk):
    return cluster.at_leader(cluster.leader[Archive].download(chunk))


def test_a_reader_waits_at_an_empty_mount_point_and_the_status_reports_no_loss(cluster):
    async def story(bus):
        async def read():
            return [record.value async for record in bus.replay("t")]

        reading = asyncio.create_task(read())
        await asyncio.sleep(5)
        status = await bus.archive_status()
        cluster.bucket.objects = mounted
        return status, await reading

    mounted, cluster.bucket.objects = cluster.bucket.objects, {}
    status, values = cluster.client(story)
    assert (values, status.damaged_objects, list(status.unconfirmed)) == (VALUES, 0, ["n1"])
    assert "all brokers must share this location" in status.read_problem


def test_a_chunk_whose_object_was_deleted_meanwhile_is_not_called_damaged(cluster):
    chunk = first_chunk(cluster)
    cluster.expire()
    cluster.wait(lambda: not cluster.rows())
    with pytest.raises(UnavailableError, match="read them again"):
        download(cluster, chunk)
    assert cluster.at_leader(cluster.leader[Archive].is_whole(chunk.object_number, b""))


def test_a_missing_object_of_a_deleted_topic_fails_like_any_other(cluster):
    chunk = first_chunk(cluster)
    cluster.client(lambda bus: bus.delete_topic("t"))
    del cluster.bucket.objects[cluster.objects()[0]]
    with pytest.raises(DamagedChunkError, match="is missing"):
        download(cluster, chunk)

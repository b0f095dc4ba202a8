"""Runs a broker with an archive in a directory. The test decides when records are archived."""

from contextlib import asynccontextmanager
from unittest.mock import patch

import zstandard

import holdfast
from holdfast.cluster.archive.planning import Sizes
from holdfast.rpc.features.archive.engine import Archive
from holdfast.rpc.features.archive.jobs import ArchiveChecking, Archiving
from holdfast.rpc.process import node_services
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import make
from holdfast.storage import archive, partitions, topics
from tests.support.waiting import eventually

KEY, SECRET = b"ada-lovelace", b"12 St James's Square"


class Site:
    def __init__(self, broker, bus):
        self.broker, self.bus, self.node = broker, bus, broker._services.node
        self.node[Archive].sizes = Sizes(chunk_batches=2)

    async def set_archive(self, folder, take_over=False):
        await self.bus.set_archive(folder, take_over=take_over, wait=0)

    async def publish(self, topic="t"):
        """Publish batches with only the key, with other keys too, and without the key."""
        for keys in ([KEY], [b"bob", KEY, b"eve"], [b"bob"], [b"eve", b"joe"], [b"joe"], [KEY]):
            await self.bus.publish_many(topic, [SECRET if key == KEY else key for key in keys], keys)

    async def archive(self, topic="t"):
        """Move all records of a topic to the archive."""

        async def is_archived():
            await ArchiveChecking(self.node).run_once()
            await Archiving(self.node).run_once()
            with self.node.store.read() as r:
                states = partitions.scan_states(r, topics.find(r, topic).id)
                return all(partitions.local_start(r, *each) == each[2].next_offset for each in states)

        await eventually(is_archived)

    async def records(self, topic="t", without=None):
        found = [(it.partition, it.offset, it.key, it.value) async for it in self.bus.replay(topic)]
        return sorted(each for each in found if each[2] != without)

    def objects(self):
        with self.node.store.read() as reader:
            return list(archive.scan_objects(reader))


@asynccontextmanager
async def running(data, **settings):
    settings = make(listen="127.0.0.1:0", data_dir=data, maintenance={"interval_ms": 3_600_000}, **settings)
    with patch.object(node_services, "JOBS", [job for job in node_services.JOBS if job is not Archiving]):
        async with Broker(settings) as broker:
            await broker.wait_ready(60)
            await broker.wait_level()
            async with holdfast.connect(broker.client_address, discover=False) as bus:
                yield Site(broker, bus)


@asynccontextmanager
async def archiving(folder, partitions=1, **settings):
    """Run a broker whose topic ``t`` has records that wait for the archive in ``folder / "archive"``."""
    async with running(folder / "data", **settings) as site:
        await site.set_archive(folder / "archive")
        await site.bus.create_topic("t", partitions=partitions, archive_after_ms=1)
        await site.publish()
        yield site


def files(folder):
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in folder.rglob("*.chunks")}


def holds_key(folder):
    """Tell whether any object has the key or its value, also in a chunk that no row refers to."""
    reader = zstandard.ZstdDecompressor().stream_reader
    plain = b"".join(reader(data, read_across_frames=True).read() for data in files(folder).values())
    return KEY in plain or SECRET in plain

"""Runs simulated clusters that archive their records."""

from __future__ import annotations

from unittest.mock import patch

from holdfast.cluster.archive.ownership import MARKER
from holdfast.cluster.archive.planning import Sizes
from holdfast.cluster.levels import LATEST
from holdfast.operations.archive import of_archive
from holdfast.records import decode_batch
from holdfast.rpc.features.archive.bucket import MemoryBucket
from holdfast.rpc.features.archive.engine import Archive
from holdfast.storage import archive, partitions, views
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2
from tests.support.archive_kit import source
from tests.support.sim_quota import ENGINE, MIB, play
from tests.support.sim_stage import Stage

VALUES = [b"%d" % n for n in range(12)]


def archived_values(store, objects):
    """Return the values of ``t``, which must all be archived, from the bytes of the objects."""
    with store.read() as reader:
        r = views.with_chunks(reader, source(store, objects))
        batches = (row.data for row in partitions.index_scan(r, 1, 0, 0) if row.length)
        return [value for batch in batches for value in decode_batch(batch).values]


class Cluster(Stage):
    """Has a topic ``t``. ``places`` holds a bucket for each location, and for brokers that see another."""

    def __init__(self, seed=1, nodes=3):
        super().__init__(seed, LATEST, nodes, engine=ENGINE)
        self.attach(MemoryBucket())
        self.client(lambda bus: bus.create_topic("t", partitions=1))

    def attach(self, bucket):
        self.bucket = bucket
        self.places = {"/archive": self.bucket}
        for name, process in self.front.processes.items():
            own = process.services.node[Archive]
            own._open_bucket = lambda url, name=name: self.places.get(name) or self.places[url]
            own.cleaner._delete_after_us, own.sizes = 3_000_000, Sizes(chunk_batches=4, object_bytes=2 * MIB)
            own.cleaner.late_upload_s = 2.0

    @property
    def leader(self):
        return self.front.processes[self.sim.elect().node_id].services.node

    def client(self, story):
        return play(self, story)

    def at_leader(self, work):
        return self.run(work, self.front.processes[self.sim.elect().node_id])

    def set(self, url="/archive"):
        self.at_leader(self.leader.submit(self.at_leader(self.leader[Archive].prepare(url)), 5, None))
        self.sim.run_for(0.1)  # The leader leaves its first trace.

    def limit(self, **limits):
        self.at_leader(self.leader.submit(log_pb2.Op(update_topic={"name": "t", "limits": limits}), 5, None))

    def publish(self, values=VALUES):
        async def story(bus):
            for value in values:
                await bus.publish("t", value)

        self.client(story)

    def begin(self):
        self.publish()
        self.set()
        self.limit(archive_after_ms=1)

    def objects(self):
        return [name for name in self.bucket.objects if not name.startswith(MARKER)]

    def local(self):
        return max(node.store.writer().count(Table.INDEX) for node in self.sim.running)

    def wait(self, condition):
        assert self.sim.run_until(condition, 30), self.leader[Archive].problem

    def archived(self):
        """Wait until nothing is local, and return the values in the archive."""
        self.wait(lambda: not self.local())
        self.sim.run_for(0.1)
        return archived_values(self.leader.store, self.bucket.objects)

    def rows(self):
        return self.leader[Archive].query(lambda r: list(archive.scan_objects(r)))

    def keep_dead_objects(self, seconds=3_600):
        for process in self.front.processes.values():
            process.archive.cleaner._delete_after_us = seconds * 1_000_000

    def expire(self):
        """Let retention remove all records of ``t``, and no later ones."""
        self.limit(retention_ms=1)
        self.wait(lambda: not any(row.used for row in self.rows() if row.topic_id == 1))
        self.limit(retention_ms=3_600_000)

    def close(self):
        self.front.close()
        assert self.front.loops.errors == []


class Original(Cluster):
    def attach(self, bucket):
        super().attach(bucket)
        for process in self.front.processes.values():
            process.archive.twins.interval_s = 1.0

    def knows_twin(self):
        return any("twin" in each.title for each in of_archive(self.client(lambda bus: bus.archive_status())))

    def take_over(self):
        self.client(lambda bus: bus.set_archive("/archive", take_over=True))

    def unknown(self):
        return self.client(lambda bus: bus.unknown_archive_objects())

    def delete(self, names):
        self.client(lambda bus: bus.delete_unknown_archive_objects(names))


def without_salts():
    """Return a context in which new objects get names as they did below feature level 6."""
    stock = log_pb2.OpenObjectOp
    return patch.object(log_pb2, "OpenObjectOp", lambda topic_id, salt: stock(topic_id=topic_id))


def archiving(nodes=1):
    cluster = Original(nodes=nodes)
    cluster.begin()
    cluster.archived()
    return cluster

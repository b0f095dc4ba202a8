"""Archives the topics of a ``Replica`` into a dictionary of objects, without a broker."""

from msgspec.structs import replace

from holdfast.cluster.commands import encode_op
from holdfast.cluster.state.archive_ops import store_op
from holdfast.cluster.state.results import topic_message
from holdfast.storage import archive, chunks, partitions, topics
from holdfast.v1 import log_pb2


def op(**fields):
    return encode_op(log_pb2.Op(**fields))


def enable(replica, topic_id):
    """Give the replica an archive, and turn archiving on for a topic."""
    if archive.read_location(replica.w) is None:
        replica.do(op(set_archive={"url": "/archive", "marker": "token"}))
    topic = topic_message(topics.read(replica.w, topic_id))
    if not topic.limits.archive_after_ms:
        topic.limits.archive_after_ms = 1
        replica.do(op(update_topic={"name": topic.name, "limits": topic.limits}))


def pack_topic(replica, topic_id, below=None, chunk_batches=4):
    """Pack the local batches that end at or before the offset ``below``, in every partition."""
    r, packed = replica.w, []
    for _, number, state in partitions.scan_states(r, topic_id):
        start = partitions.local_start(r, topic_id, number, state)
        end = state.next_offset if below is None else below
        found = partitions.batches_below(r, topic_id, number, start, end, end)
        rows = [replace(row, data=partitions.read_batch(r, row)) for row in found]
        packed += [chunks.pack(rows[at : at + chunk_batches]) for at in range(0, len(rows), chunk_batches)]
    return packed


def upload(replica, packed, objects):
    """Open and write an object, and return the rows of its chunks and its size."""
    number = replica.do(op(open_object={"topic_id": packed[0].chunk.topic_id})).object_number
    data = objects[archive.read_object(replica.w, number).name] = b"".join(each.data for each in packed)
    return chunks.place(number, packed), len(data)


def archive_topic(replica, topic_id, objects, below=None, chunk_batches=4):
    """Move batches into one new object, commit the store, and return the rows of the chunks."""
    enable(replica, topic_id)
    placed, size = upload(replica, pack_topic(replica, topic_id, below, chunk_batches), objects)
    for chunk in placed:
        replica.do(op(store_chunks=store_op([chunk], size)))
    replica.do(op(settle_objects={"close": [placed[0].object_number]}))
    replica.store.commit()
    return placed


def source(store, objects):
    """Return a source of chunks that never misses."""

    def rows_of(chunk):
        with store.read() as reader:
            data = objects[archive.object_of(reader, chunk).name]
        return chunks.unpack(chunk, data[chunk.position : chunk.position + chunk.length])

    return rows_of

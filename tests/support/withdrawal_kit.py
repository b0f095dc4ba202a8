"""Selects records in a replica as a client would, and frames their withdrawal."""

from hashlib import sha256
from types import SimpleNamespace

from holdfast.cluster.commands import encode_op
from holdfast.cluster.erasure.scope import scope_of
from holdfast.common.withdrawals import Selection
from holdfast.records import decode_batch
from holdfast.storage import partitions, topics
from holdfast.v1 import erasures_pb2, log_pb2


def stored(reader, name):
    """Yield the remaining records of a topic."""
    topic = topics.find(reader, name)
    for partition in range(topic.partitions):
        for row in partitions.index_scan(reader, topic.id, partition, 0):
            batch = None if row.is_hole else decode_batch(partitions.read_batch(reader, row))
            for at in range(batch.count) if batch else ():
                if not row.is_removed(row.base_offset + at):
                    yield SimpleNamespace(
                        topic=name,
                        partition=partition,
                        offset=row.base_offset + at,
                        value=batch.values[at],
                        timestamp_us=batch.timestamps_us[at],
                        headers=batch.headers[at],
                        append_time_us=row.append_time_us,
                        index=row.appended_at,
                    )


def select(reader, name, word=b"bad"):
    """List the records of a topic whose values hold a word, and their copies."""
    scope = scope_of(reader, topics.find(reader, name))
    scope.cut.history = scope.cut.history or b"history"
    selection = Selection(scope)
    found = (record for topic in scope.topics for record in stored(reader, topic.name))
    for record in sorted(found, key=lambda record: record.index):
        if (record.topic == name and word in record.value) or selection.is_copy(record):
            selection.add(record)
    return selection.withdrawal("10:00", "11:00")


def erasure_of(listed, erase_id=b"withdrawal", **fields):
    digest = sha256(listed.SerializeToString()).digest()
    return erasures_pb2.Erasure(erase_id=erase_id, withdrawal=listed, withdrawal_hash=digest, **fields)


def withdraw(listed, erase_id=b"withdrawal", **fields):
    return encode_op(log_pb2.Op(erase=erasure_of(listed, erase_id, **fields)))

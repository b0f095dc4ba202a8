"""Erases a key from a replica, step by step."""

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.log.reading import PartitionRef, read_all
from holdfast.cluster.erasure.search import Search, hash_key
from holdfast.records import decode_batch
from holdfast.storage import erasures, topics
from holdfast.v1 import erasures_pb2, log_pb2


def erase(*names, key=b"ada", erase_id=b"id"):
    erasure = erasures_pb2.Erasure(erase_id=erase_id, topics=names, key_hashes=[hash_key(key)])
    return encode_op(log_pb2.Op(erase=erasure))


def held(bus, name):
    topic = topics.find(bus.w, name)
    items = (
        item for n in range(topic.partitions) for item in read_all(bus.w, PartitionRef(name, topic.id, n))
    )
    batches = [decode_batch(item.data) for item in items]
    return [pair for batch in batches for pair in zip(batch.keys, batch.values, strict=True) if pair[0]]


def plan(bus):
    """Plan a step as a new leader would: from nothing but the stored rows."""
    planned = Search.of_stored(bus.w, erasures.running(bus.w)[0])
    while not planned.advance(bus.w):
        pass
    return planned.encode(bus.time_us)


def finish(bus):
    steps = 0
    while erasures.running(bus.w):
        bus.do(plan(bus))
        steps += 1
    return steps

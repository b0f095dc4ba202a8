"""Records whose keys spread over many partitions."""

from __future__ import annotations

import asyncio
import gc

import pytest

from holdfast.client.publishing.batches import Delivery
from holdfast.records import decode_batch, partition_for
from holdfast.v1 import bus_pb2

from .test_batcher_model import World


def world_of(partitions, batch_bytes=1 << 20, in_flight=5):
    return World(asyncio.get_running_loop(), in_flight, batch_bytes, partitions)


@pytest.mark.parametrize("sequence", [0, 127, 128, (1 << 14) - 1, 1 << 14, (1 << 21) - 1, 1 << 21, 1 << 62])
async def test_a_request_decodes_to_its_partitions_and_sequences(sequence):
    world = world_of(130)
    for queue in world.topic.queues:
        queue.next_sequence = sequence
    world.publish_many(list(range(1, 1500)))
    world.pump(due=True)
    batches = [batch for raw in world.wire for batch in bus_pb2.PublishRequest.FromString(raw).batches]
    assert sorted(batch.partition for batch in batches) == list(range(130))
    assert {batch.base_sequence for batch in batches} == {sequence}


@pytest.mark.parametrize("batch_bytes", [1, 300, 1 << 20])
@pytest.mark.parametrize("times", [[5] * 60, list(range(60)), [5] * 59 + [6]])
async def test_each_record_keeps_its_key_and_its_time(batch_bytes, times):
    world = world_of(7, batch_bytes)
    values, keys = [b"%d" % n for n in range(60)], [b"key-%d" % n for n in range(60)]
    delivery = Delivery(60, world.loop.create_future())
    world.batcher.add_columns(world.topic, values, keys, times, None, 30.0, delivery, 0)
    assert world.batcher.buffer.used == sum(map(len, values + keys)) + 60 * 64
    found = []
    while request := world.batcher.next_request(world.topic):
        for batch in request.batches:
            records = decode_batch(b"".join(batch.data))
            assert {partition_for(key, 7) for key in records.keys} == {batch.queue.number}
            found += zip(records.values, records.keys, records.timestamps_us, strict=True)
    assert sorted(found) == sorted(zip(values, keys, times, strict=True))


async def test_no_garbage_is_collected_while_a_call_is_spread():
    world = world_of(1000)
    keys = [b"%d" % n for n in range(3000)]
    delivery = Delivery(len(keys), world.loop.create_future())
    phases = []
    gc.callbacks.append(lambda phase, _: phases.append(phase))
    try:
        world.batcher.add_columns(world.topic, keys, keys, [0] * len(keys), None, 30.0, delivery, 0)
    finally:
        gc.callbacks.pop()
    assert phases.count("start") <= 2  # One may fall just before the pause, and one follows it.
    assert gc.isenabled()

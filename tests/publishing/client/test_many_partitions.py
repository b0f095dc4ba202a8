"""Records whose keys spread over many partitions."""

from __future__ import annotations

import asyncio
import gc
from contextlib import closing
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from holdfast.client.publishing import batcher
from holdfast.client.publishing.batches import BulkPublish
from holdfast.records import decode_batch, partition_for
from holdfast.v1 import bus_pb2

from .batcher_model import ACTIONS, BatcherModel, play


def world_of(partitions, batch_bytes=1 << 20, in_flight=5):
    return BatcherModel(asyncio.get_running_loop(), in_flight, batch_bytes, partitions)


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
    bulk = BulkPublish(60, world.loop.create_future())
    world.batcher.add_columns(world.topic, values, keys, times, None, 30.0, bulk, 0)
    assert world.batcher.buffer.used == sum(map(len, values + keys)) + 60 * 64
    found = []
    while request := world.batcher.next_request(world.topic):
        for batch in request.batches:
            records = decode_batch(b"".join(batch.data))
            assert {partition_for(key, 7) for key in records.keys} == {batch.queue.number}
            found += zip(records.values, records.keys, records.timestamps_us, strict=True)
    assert sorted(found) == sorted(zip(values, keys, times, strict=True))


async def test_no_garbage_is_collected_while_a_call_is_spread(request):
    if not gc.isenabled():  # The simulator leaves the collector off.
        gc.enable()
        request.addfinalizer(gc.disable)
    world = world_of(1000)
    keys = [b"%d" % n for n in range(3000)]
    bulk = BulkPublish(len(keys), world.loop.create_future())
    phases = []
    gc.callbacks.append(lambda phase, _: phases.append(phase))
    try:
        world.batcher.add_columns(world.topic, keys, keys, [0] * len(keys), None, 30.0, bulk, 0)
    finally:
        gc.callbacks.pop()
    assert phases.count("start") <= 2  # One may fall just before the pause, and one follows it.
    assert gc.isenabled()


async def test_batches_that_do_not_fit_a_request_follow_without_waiting_for_its_answer():
    world = world_of(600)
    world.publish_many(list(range(1, 6000)))
    world.pump(due=False)
    assert [len(bus_pb2.PublishRequest.FromString(raw).batches) for raw in world.wire] == [256, 256, 88]
    world.run_down()
    world.check()


async def test_later_records_wait_to_form_larger_batches():
    world = world_of(600, in_flight=8)
    world.publish_many(list(range(1, 6000)))
    while world.batcher.ready(world.topic):
        world.batcher.next_request(world.topic)
        world.publish_many(list(range(1, 6000)))
    assert len(world.batcher.requests) == 3


@pytest.mark.parametrize(("partitions", "requests"), [(10, 2), (600, 1)])
async def test_small_batches_for_many_partitions_wait_for_all_answers(partitions, requests):
    world = world_of(partitions)
    world.publish(1)
    world.pump(due=True)
    world.publish_many(list(range(1, 2000)))
    world.pump(due=True)
    assert len(world.wire) == requests
    world.run_down()
    world.check()


@pytest.mark.parametrize(
    ("partitions", "timeout", "open_for"), [(10, 30, 0.1), (600, 30, 0.6), (600, 4, 0.2)]
)
async def test_batches_of_many_partitions_stay_open_for_longer(partitions, timeout, open_for):
    world = world_of(partitions)
    for key in range(1, 6000):
        world.batcher.add("t", b"", b"k%d" % key, 0, None, None, timeout)
    world.batcher.close_older(open_for - 0.01, 0.1)
    assert not any(queue.waiting for queue in world.topic.queues)
    world.batcher.close_older(open_for + 0.01, 0.1)
    assert all(queue.waiting for queue in world.topic.queues)


async def test_no_more_requests_are_in_flight_than_allowed():
    world = world_of(600, in_flight=2)
    world.publish_many(list(range(1, 6000)))
    world.pump(due=False)
    assert len(world.wire) == 2
    world.run_down()
    world.check()


@settings(max_examples=40, deadline=None)
@given(actions=st.lists(ACTIONS, max_size=40), in_flight=st.integers(1, 8))
def test_faults_between_the_requests_of_one_call_lose_and_repeat_nothing(actions, in_flight):
    with closing(asyncio.new_event_loop()) as loop, patch.object(batcher, "_MAX_REQUEST_BATCHES", 1):
        world = BatcherModel(loop, in_flight, 1 << 16)
        play(world, actions)
        world.cut()
        world.run_down()
        world.check()

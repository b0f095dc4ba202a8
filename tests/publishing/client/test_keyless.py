"""Records without keys spread over the partitions, and still travel in few requests and large batches."""

from __future__ import annotations

import asyncio

import pytest

import holdfast
from holdfast import NewRecord
from holdfast.v1 import bus_pb2

from .batcher_model import BatcherModel


@pytest.mark.parametrize("count", [6, 600])
@pytest.mark.parametrize("way", ["send", "publish_many", "beside_a_key", "appender"])
async def test_a_burst_reaches_all_partitions(client, test, way, count):
    await client.create_topic("jobs", partitions=6)
    values = [b"x"] * count
    if way == "send":
        for value in values:
            client.send("jobs", value)
        await client.flush()
    elif way == "appender":
        await holdfast.Appender(client, "jobs").append([NewRecord(value) for value in values])
    elif way == "beside_a_key":
        await client.publish_many("jobs", [b"x", *values], ["key"] + [None] * count)
    else:
        await client.publish_many("jobs", values)
    counts = [each.end_offset for each in (await client.topic("jobs")).partition_info]
    assert min(counts) >= count / 12, counts


def publish(world, count):
    """Publish a window of records, and return the numbers of batches in its requests."""
    for _ in range(count):
        world.publish(0)
    world.pump(due=True)
    batches = [len(bus_pb2.PublishRequest.FromString(raw).batches) for raw in world.wire]
    world.run_down()
    return batches


async def test_a_burst_is_one_request():
    world = BatcherModel(asyncio.get_running_loop(), 5, 1 << 20, 6)
    assert publish(world, 600) == [6]
    world.check()


@pytest.mark.parametrize("partitions", [6, 1000])
async def test_steady_traffic_fills_batches_and_a_later_burst_spreads_again(partitions):
    world = BatcherModel(asyncio.get_running_loop(), 5, 1 << 20, partitions)
    windows = [publish(world, 100) for _ in range(30)]
    assert windows[-10:] == [[1]] * 10
    world.topic.cool_down(10.0)
    assert publish(world, 100)[0] >= 6

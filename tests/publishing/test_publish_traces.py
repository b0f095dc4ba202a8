"""Which records of a publish belong to traces, and where they went."""

from __future__ import annotations

from typing import Any

import pytest

from holdfast.records import encode_batch
from holdfast.rpc.node.events import PublishHandled
from holdfast.rpc.services.publish.publish_traces import MOST
from holdfast.v1 import bus_pb2, topics_pb2
from tests.support.rpc_fakes import Served, make_engine

SAMPLED = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
DROPPED = SAMPLED[:-1] + "0"


def with_batches(*sizes: int, **more: Any) -> bus_pb2.PublishRequest:
    """A batch of so many records for each partition."""
    batches = [
        bus_pb2.PartitionBatch(partition=number, batch=encode_batch([b"x"] * size))
        for number, size in enumerate(sizes)
    ]
    return bus_pb2.PublishRequest(topic="t", batches=batches, **more)


def trace(parent: str = SAMPLED, **more: int) -> bus_pb2.RecordTrace:
    return bus_pb2.RecordTrace(traceparent=parent, tracestate="vendor=x", **more)


async def publish(
    request: bus_pb2.PublishRequest, metadata: tuple[tuple[str, str], ...] = (), *, stream: bool = False
) -> list[tuple[int | None, int, int]]:
    """Publish behind two records of each partition: partition, offset and number of what is traced."""
    events: list[object] = []
    async with Served(make_engine(), emit=events.append) as served:
        await served.topics.CreateTopic(
            topics_pb2.CreateTopicRequest(name="t", partitions=3, limits={"idempotency_ttl_ms": 60_000})
        )
        await served.bus.Publish(with_batches(2, 2, 2))
        if stream:
            call = served.bus.PublishStream()
            await call.write(request)
            await call.read()
            await call.done_writing()
        else:
            await served.bus.Publish(request, metadata=metadata)
    first, handled = [event for event in events if isinstance(event, PublishHandled)]
    assert first.traced == ()
    assert {each.context.traceparent for each in handled.traced} <= {SAMPLED}
    return [(each.partition, each.offset, each.records) for each in handled.traced]


@pytest.mark.parametrize("stream", [False, True])
async def test_traces_map_to_the_records_of_their_batches(stream: bool) -> None:
    traces = [trace(partition=1, index=2, count=1), trace(partition=2, count=4), trace(DROPPED, partition=1)]
    assert await publish(with_batches(1, 3, 4, traces=traces), stream=stream) == [(1, 4, 1), (2, 2, 4)]


@pytest.mark.parametrize("keys", [[], [b"1", b"2"]])
async def test_plain_records(keys: list[bytes]) -> None:
    request = bus_pb2.PublishRequest(topic="t", idempotency_keys=keys, traces=[trace(index=1)])
    request.records.add(value=b"a", key=b"7")
    request.records.add(value=b"b", key=b"7")
    ((partition, offset, records),) = await publish(request)
    assert (partition in (0, 1, 2), offset, records) == (True, 3, 1)


async def test_invalid_traces_are_ignored() -> None:
    traces = [trace(partition=9), trace(partition=1, index=5), trace("nonsense"), trace("")]
    assert await publish(with_batches(1, 1, traces=traces)) == [(None, -1, 1), (1, -1, 1)]
    many = [trace(partition=0)] * (MOST + 5)
    assert len(await publish(with_batches(1, traces=many))) == MOST


async def test_the_metadata_of_a_call_count_for_all_its_records() -> None:
    metadata = (("traceparent", SAMPLED), ("tracestate", "vendor=x"))
    assert await publish(with_batches(3), metadata) == [(0, 2, 3)]
    assert await publish(with_batches(3, 1), metadata) == [(None, -1, 4)]
    request = bus_pb2.PublishRequest(topic="t", partition=1)
    request.records.add(value=b"a")
    assert await publish(request, metadata) == [(1, 2, 1)]

"""The records of a block of ``together`` travel whole and alone, or not at all."""

import asyncio

import pytest

from holdfast.client.publishing.batcher import MAX_RECORD_BYTES
from holdfast.errors import DeadlineExceededError, InvalidArgumentError, OverloadedError, RecordTooLargeError
from tests.publishing.client.keyed_rig import Rig
from tests.support.clocks import in_virtual_time


class Watched(Rig):
    """Notes each request, and fails those that have the value ``bad``."""

    def __init__(self, error=None, **options):
        super().__init__(**options)
        self.error, self.requests = error, []

    def together(self, *values):
        with self.producer.together("orders"):
            return [self.publish("orders", value) for value in values]

    async def attempt(self, method, request, *rest, **options):
        self.requests.append(tuple(record.value for record in request.records))
        if b"bad" in self.requests[-1]:
            await asyncio.sleep(5)
            raise self.error("this request fails")
        return await super().attempt(method, request, *rest, **options)


@pytest.mark.parametrize("batch_bytes", [1, 1 << 20])
@in_virtual_time
async def test_a_block_is_one_request_without_other_records(batch_bytes):
    rig = Watched(batch_bytes=batch_bytes)
    rig.publish("orders", b"before")
    rig.together(b"a", b"b")
    rig.together(b"c", b"d")
    await rig.publish("orders", b"after")
    assert rig.requests == [(b"before",), (b"a", b"b"), (b"c", b"d"), (b"after",)]


@pytest.mark.parametrize("error", [InvalidArgumentError, DeadlineExceededError])
@in_virtual_time
async def test_neither_a_refusal_nor_a_timeout_divides_the_request(error):
    rig, values = Watched(error), (b"bad", b"a" * 200_000, b"b" * 200_000)
    results = await asyncio.gather(*rig.together(*values), return_exceptions=True)
    await rig.producer.close()
    assert [type(each) for each in results] == [error] * 3
    assert {len(each) for each in rig.requests} == {3}


@pytest.mark.parametrize(
    ("size", "error"), [(5_000, OverloadedError), (MAX_RECORD_BYTES, RecordTooLargeError)]
)
@in_virtual_time
async def test_the_client_takes_all_records_or_none(size, error):
    rig = Watched(max_buffered_bytes=10_000)
    rig.publish("orders", bytes(6_000))
    with pytest.raises(error):
        rig.together(b"a", bytes(size), b"b")
    await rig.publish("orders", b"after")
    assert (rig.stored[1:], rig.producers.buffered) == ([b"after"], 0)


@in_virtual_time
async def test_the_records_expire_together():
    rig = Watched(delivery_timeout=5)
    rig.pause_ms = 5_100
    await rig.publish("orders", b"before")
    with rig.producer.together("orders"):
        first = rig.publish("orders", b"a")
        await asyncio.sleep(0.2)  # This stands for a stall of the process.
        second = rig.publish("orders", b"b")
    await asyncio.gather(first, second, return_exceptions=True)
    assert rig.stored == [b"before"]

"""One client's records of a key keep their order, also if only some of them have an idempotency key."""

import asyncio
import random

import pytest

from holdfast import connect, connect_sync
from holdfast.errors import FailedPreconditionError, RecordTooLargeError
from holdfast.testing import TestBus
from holdfast.v1 import bus_pb2


@pytest.fixture
def bus():
    return connect()


@pytest.fixture
async def test(bus):
    async with TestBus(bus, patience=60) as entered:
        yield entered


def values(test):
    return [record.value for record in test.records("t")]


@pytest.mark.parametrize("priority", ["normal", "critical"])
@pytest.mark.parametrize("seed", range(6))
async def test_each_key_keeps_the_order_of_the_calls(bus, test, seed, priority):
    rng, futures = random.Random(seed), []
    await bus.create_topic("t", partitions=3, priority=priority)
    for number in range(300):
        value, key = b"%d" % number, rng.choice("abcdefg")
        if (way := rng.choice(["send", "publish", "keyed"])) == "send":
            bus.send("t", value, key)
        else:
            futures.append(bus.publish("t", value, key, idempotency_key=value if way == "keyed" else None))
        for _ in range(rng.choice([0, 0, 0, 0, 1, 7])):
            await asyncio.sleep(0)
    await bus.flush()
    assert not any(future.result().duplicate for future in futures)
    records = test.records("t")
    assert sorted(int(record.value) for record in records) == list(range(300))
    for key in b"abcdefg":
        numbers = [int(record.value) for record in records if record.key[0] == key]
        assert numbers == sorted(numbers)


async def test_changing_between_both_kinds_takes_few_requests(bus, test, monkeypatch):
    await bus.create_topic("t", partitions=1)
    connection, sizes = bus._session.connection, []
    attempt = connection.attempt

    async def counting(method, request, *rest, **options):
        if isinstance(request, bus_pb2.PublishRequest):
            sizes.append(len(request.records))
        return await attempt(method, request, *rest, **options)

    monkeypatch.setattr(connection, "attempt", counting)
    calls = [bus.publish("t", b"%d" % n, "k", idempotency_key=n if n % 2 else None) for n in range(200)]
    bus.send("t", b"other", "other key")
    assert (offsets := [ack.offset for ack in await asyncio.gather(*calls)]) == sorted(offsets)
    assert sizes == [199]


async def test_publish_many_follows_the_earlier_records_of_its_keys(bus, test):
    await bus.create_topic("t", partitions=1)
    await bus.publish("t", b"0", "k")
    bus.send("t", b"1", "k")
    second = bus.publish("t", b"2", "k", idempotency_key="a")
    await bus.publish_many("t", [b"3"], ["k"])
    await second
    assert values(test) == [b"0", b"1", b"2", b"3"]


async def test_a_topic_without_idempotency_keys_still_takes_the_other_records(bus, test):
    await bus.create_topic("t", partitions=1, idempotency_ttl="none")
    refused = bus.publish("t", b"0", "k", idempotency_key="a")
    first = bus.publish("t", b"1", "k")
    bus.send("t", b"2", "k")
    await bus.flush()
    assert isinstance(refused.exception(), FailedPreconditionError)
    assert (first.result().offset, values(test)) == (0, [b"1", b"2"])


@pytest.mark.parametrize("end", ["flush", "close"])
async def test_the_failure_of_a_send_behind_an_idempotency_key_is_raised(bus, test, end):
    await bus.create_topic("t", partitions=1, max_record=100)
    first = bus.publish("t", b"0", "k", idempotency_key="a")
    bus.send("t", b"x" * 200, "k")
    bus.send("t", b"1", "k")
    with pytest.raises(RecordTooLargeError):
        await getattr(bus, end)()
    assert (first.result().offset, values(test)) == (0, [b"0", b"1"])


def test_the_blocking_client_stores_a_send_before_a_later_idempotency_key():
    with TestBus(bus := connect_sync(lazy=True)) as test:
        bus.create_topic("t", partitions=1)
        for number in range(0, 20, 2):
            bus.send("t", b"%d" % number, "k")
            bus.publish("t", b"%d" % (number + 1), "k", idempotency_key=number)
        assert values(test) == [b"%d" % number for number in range(20)]

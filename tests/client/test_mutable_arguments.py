"""A caller may change a dict or list once a call has taken it."""

import asyncio
import threading

import pytest
from opentelemetry.trace import NonRecordingSpan, SpanContext, TraceFlags, use_span

import holdfast
from holdfast import Appender, DeadLetterFilter, GroupDefinition, NewRecord
from holdfast.errors import InvalidArgumentError
from holdfast.integrations.arrow import scan
from holdfast.testing import TestBus
from holdfast.v1 import bus_pb2


@pytest.fixture
def bus():
    with TestBus(bus := holdfast.connect_sync("broker.invalid:7450", lazy=True)):
        for topic in "ab":
            bus.create_topic(topic, partitions=1)
        yield bus


@pytest.fixture
def resume_loop(bus):
    """Keep the client's thread busy, so that it reads nothing before the test lets it."""
    resumed = threading.Event()
    bus._loop.call(resumed.wait, 60)
    yield resumed.set
    resumed.set()


def test_send_takes_its_value_key_and_headers_at_the_call(bus, resume_loop):
    value, key, tenant = {"n": 0}, bytearray(b"0"), bytearray(b"0")
    for headers in ({"tenant": tenant}, [("tenant", tenant)]):
        bus.send("a", value, key, headers=headers)
        headers.clear()
    value["n"], key[:], tenant[:] = 1, b"1", b"1"
    resume_loop()
    bus.flush()
    found = [(each.value, each.key, each.header("tenant")) for each in bus.replay("a")]
    assert found == [(b'{"n":0}', b"0", b"0")] * 2


def test_send_takes_the_span_of_each_call(bus, resume_loop):
    for trace in (1, 2):
        with use_span(NonRecordingSpan(SpanContext(trace, 1, False, TraceFlags(TraceFlags.SAMPLED)))):
            bus.send("a", b"")
    resume_loop()
    bus.flush()
    assert [int(each.header("traceparent").split(b"-")[1], 16) for each in bus.replay("a")] == [1, 2]


def test_send_raises_for_wrong_headers_as_the_asynchronous_one_does(bus):
    with pytest.raises(InvalidArgumentError, match="headers"):
        bus.send("a", b"", headers={"tenant": None})


READERS = {
    "replay": lambda bus, *given, **named: bus.replay(*given, **named),
    "replay_batches": lambda bus, *given, **named: bus.replay_batches(*given, **named),
    "scan": lambda bus, *given, **named: scan(bus, *given, **named).to_reader(),
}


@pytest.mark.parametrize("reader", READERS)
def test_a_synchronous_reader_takes_its_arguments_at_the_call(bus, reader):
    bus.publish_many("a", [b"0", b"1"])
    topics, start, partitions = ["a"], {0: 1}, {0}
    merged = READERS[reader](bus, topics)
    single = READERS[reader](bus, "a", start=start, partitions=partitions)
    topics[0], start[0] = "b", 0
    partitions.add(7)
    count = (lambda _: 1) if reader == "replay" else len
    assert (sum(map(count, merged)), sum(map(count, single))) == (2, 1)


async def test_an_asynchronous_replay_takes_its_arguments_at_the_call(client, test):
    await client.create_topic("a", partitions=1)
    await client.publish_many("a", [b"0", b"1"])
    start = {0: 1}
    records = client.replay("a", start=start, partitions=start.keys())
    start |= {0: 0, 7: 0}
    assert [each.value async for each in records] == [b"1"]


@pytest.mark.parametrize("call", ["publish_many", "append"])
async def test_a_call_that_has_begun_no_longer_reads_its_list(client, test, call):
    await client.create_topic("a", partitions=1)
    many = call == "publish_many"
    values = [b"0" if many else NewRecord(b"0")]
    task = asyncio.create_task(
        client.publish_many("a", values) if many else Appender(client, "a").append(values)
    )
    await asyncio.sleep(0)
    values[0] = b"1" if many else NewRecord(b"1")
    await task
    assert [each.value for each in test.records("a")] == [b"0"]


async def test_definitions_filters_and_clients_keep_their_own_lists():
    topics, offsets, endpoints = ["a"], [1], ["broker.invalid:1"]
    made = GroupDefinition(topics=topics), DeadLetterFilter(offsets=offsets), holdfast.connect(endpoints)
    for given in (topics, offsets, endpoints):
        given.clear()
    assert (made[0].topics, made[1].offsets, made[2]._endpoints) == (["a"], [1], ["broker.invalid:1"])


def test_a_definition_takes_the_topics_of_a_protobuf_message():
    assert GroupDefinition(topics=bus_pb2.SubscribeStart(topics=["a"]).topics).topics == ["a"]


async def begun(call):
    """Return a task that has run a call up to its first wait."""
    task = asyncio.create_task(call)
    await asyncio.sleep(0)
    assert not task.done()
    return task


async def test_skip_records_takes_its_offsets_when_it_begins(client, test):
    await client.create_topic("a", partitions=1)
    await client.publish_many("a", [b"0", b"1"])
    await client.create_group("g", GroupDefinition(topics="a", ordering="none"))
    task = await begun(client.skip_records("g", "a", 0, offsets := [0]))
    offsets.append(1)
    await task
    assert (await client.group("g")).partitions[0].floor == 1


async def test_restore_parked_takes_its_places_when_it_begins(client, test):
    @client.subscriber("a", group="g", ordering="none")
    async def park(record: holdfast.Record) -> None:
        raise holdfast.ParkRecord

    await client.create_topic("a", partitions=1)
    await client.publish_many("a", [b"0", b"1"])
    await test.settle()
    task = await begun(client.restore_parked("g", places := [("a", 0, 0)], discard=True))
    places.append(("a", 0, 1))
    assert await task == 1


async def test_check_schema_takes_its_start_and_end_when_it_begins(client, test):
    await client.create_topic("a", partitions=1)
    await client.publish_many("a", [b"0", b"1", b"2"])
    task = await begun(client.check_schema("a", int, start=(start := {0: 1}), end=(end := {0: 2})))
    start[0], end[0] = 0, 3
    assert (await task).checked == 1

"""Retention and expiry are proposed by the leader."""

from __future__ import annotations

import asyncio

from holdfast.cluster.commands import encode_op
from holdfast.errors import StorageError
from holdfast.records import encode_batch
from holdfast.rpc.features.retention.job import Retention
from holdfast.rpc.runtime.leader_jobs import Job
from holdfast.rpc.settings import Maintenance
from holdfast.storage import idempotency, producers
from holdfast.storage.port import Table
from holdfast.v1 import bus_pb2, log_pb2, records_pb2, topics_pb2
from tests.support.rpc_fakes import FakeEngine, Served, make_engine, make_node


class Clock:
    def __init__(self) -> None:
        self.us = 0

    def monotonic(self) -> float:
        return 0.0

    def wall_us(self) -> int:
        return self.us


def retention(engine: FakeEngine, clock: Clock) -> Retention:
    return Retention(make_node(engine, clock, maintenance=Maintenance(producer_idle_ms=100_000)))


async def test_old_records_are_trimmed_and_idle_producers_forgotten() -> None:
    engine = make_engine()
    clock = Clock()
    async with Served(engine) as served:
        await served.topics.CreateTopic(
            topics_pb2.CreateTopicRequest(
                name="t", partitions=1, limits=topics_pb2.TopicLimits(retention_ms=1000)
            )
        )
        batch = bus_pb2.PartitionBatch(batch=encode_batch([b"x"]))
        request = bus_pb2.PublishRequest(topic="t", batches=[batch], producer_id=3)
        await served.bus.Publish(request)
        clock.us = engine.time_us
        assert await retention(engine, clock).clean() == 1  # looks at producers, forgets none
        assert (await served.bus.Publish(request)).acks[0].duplicate
        clock.us = engine.time_us + 2_000_000
        assert await retention(engine, clock).clean() == 2
        topic = await served.topics.GetTopic(topics_pb2.GetTopicRequest(name="t"))
        assert topic.partition_info[0].start_offset == topic.partition_info[0].end_offset == 1


async def test_one_run_forgets_many_idle_producers() -> None:
    engine, clock = make_engine(), Clock()
    async with Served(engine) as served:
        await served.topics.CreateTopic(topics_pb2.CreateTopicRequest(name="t", partitions=200))
        batches = [bus_pb2.PartitionBatch(partition=n, batch=encode_batch([b"x"])) for n in range(200)]
        for producer_id in range(1, 6):
            await served.bus.Publish(
                bus_pb2.PublishRequest(topic="t", batches=batches, producer_id=producer_id)
            )
        clock.us = engine.time_us + 101_000_000
        await retention(engine, clock).clean()
        with engine.store.read() as reader:
            assert producers.count(reader) == 0


async def test_group_rows_of_a_deleted_topic_are_swept() -> None:
    engine = make_engine()
    definition = bus_pb2.GroupDefinition(topics=["t"])
    flow = log_pb2.FlowSettle(topic_id=1, retries=[log_pb2.RetryItem(cause=log_pb2.RETRY_CAUSE_PARK)])
    append = log_pb2.AppendOp(topic_id=1)
    append.batches.add(count=1, length=1)
    for op, blob in (
        (log_pb2.Op(create_topic=log_pb2.CreateTopicOp(name="t", partitions=1)), b""),
        (log_pb2.Op(append=append), b"x"),
        (log_pb2.Op(put_group=log_pb2.PutGroupOp(group="g", definition=definition)), b""),
        (log_pb2.Op(settle=log_pb2.SettleOp(group="g", flows=[flow])), b""),
    ):
        await engine.bridge.submit(encode_op(op, [blob]), 5.0)
    leader = retention(engine, Clock())
    index = engine.index
    assert await leader.clean() == 0
    assert engine.index == index  # nothing is proposed for nothing
    await engine.bridge.submit(encode_op(log_pb2.Op(delete_topic=log_pb2.DeleteTopicOp(name="t"))), 5.0)
    with engine.store.read() as reader:
        assert (reader.count(Table.FLOWS), reader.count(Table.RETRIES)) == (1, 1)
    assert await leader.clean() == 1
    with engine.store.read() as reader:
        assert (reader.count(Table.FLOWS), reader.count(Table.RETRIES)) == (0, 0)
    assert await leader.clean() == 0


async def test_idempotency_keys_whose_time_is_over_are_forgotten() -> None:
    engine = make_engine()
    clock = Clock()
    async with Served(engine) as served:
        limits = topics_pb2.TopicLimits(idempotency_ttl_ms=1000)
        await served.topics.CreateTopic(topics_pb2.CreateTopicRequest(name="t", partitions=1, limits=limits))
        for call in range(7):  # more than one round forgets: 16 operations of 256
            await served.bus.Publish(
                bus_pb2.PublishRequest(
                    topic="t",
                    records=[records_pb2.Record(value=b"v")] * 700,
                    idempotency_keys=[b"%d/%d" % (call, number) for number in range(700)],
                )
            )
        clock.us = engine.time_us
        assert await retention(engine, clock).clean() == 0
        with engine.store.read() as reader:
            assert idempotency.count(reader) == 4900
        clock.us = engine.time_us = engine.time_us + 1_000_000
        assert await retention(engine, clock).clean() == 20
        with engine.store.read() as reader:
            assert idempotency.count(reader) == 0
        assert await retention(engine, clock).clean() == 0


async def test_a_job_that_fails_on_the_leader_warns_once_a_minute(caplog) -> None:
    class Failing(Job):
        name = "cleaning"

        async def run_once(self) -> float:
            raise StorageError("a batch is damaged")

    job = Failing(retention(make_engine(), Clock()).node)
    assert [await job.run(), await job.run()] == [1.0, 1.0]
    assert caplog.messages == ["cleaning was postponed: a batch is damaged"]


async def test_followers_do_nothing() -> None:
    engine = make_engine()
    engine.bridge._progress = engine.progress().__class__(1, 1, 1, "follower", "n2")  # type: ignore[arg-type]
    assert await retention(engine, Clock()).clean() == 0
    assert engine.index == 1


async def test_publishes_wait_for_one_step_of_a_deletion_at_most() -> None:
    """Of steps proposed together the log makes one entry, which nothing can overtake."""
    engine = make_engine()
    partitions = 40
    append = log_pb2.AppendOp(topic_id=1)
    for partition in range(partitions):
        append.batches.add(partition=partition, count=1, length=1)
    for op, blobs in (
        (log_pb2.Op(create_topic=log_pb2.CreateTopicOp(name="t", partitions=partitions)), []),
        (log_pb2.Op(append=append), [b"x"] * partitions),
        (log_pb2.Op(delete_topic=log_pb2.DeleteTopicOp(name="t")), []),
    ):
        await engine.bridge.submit(encode_op(op, blobs), 5.0)
    with engine.store.read() as reader:
        left = reader.count(Table.PARTITIONS)
    assert left > 20, "the deletion itself is a step, too"
    engine.hold = True
    running = asyncio.create_task(retention(engine, Clock()).clean())
    steps = 0
    async with asyncio.timeout(30):
        while not running.done():
            assert engine.held <= 1
            steps += engine.held
            engine.release()
            await asyncio.sleep(0)
    assert steps == await running == left
    with engine.store.read() as reader:
        assert reader.count(Table.PARTITIONS) == 0

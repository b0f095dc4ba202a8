"""Publishes to topics whose groups may only fall so far behind, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from holdfast.cluster.commands import encode_entry, encode_op
from holdfast.cluster.configuration import Configuration, Member
from holdfast.cluster.delivery.log.backlog import BacklogReading
from holdfast.cluster.levels import LATEST
from holdfast.cluster.state.machine import StateMachine
from holdfast.errors import OverloadedError, UnavailableError
from holdfast.rpc.overload import backlog
from holdfast.rpc.overload.backlog import Backlogs, Pressure, pause_ms
from holdfast.rpc.overload.backlog_view import describe_backlogs
from holdfast.rpc.overload.backlog_watch import ABSENT_S
from holdfast.storage import configuration, group_members, journal, partitions, topics
from holdfast.storage.group_members import MemberRow
from holdfast.storage.memory_store import MemoryStore
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow
from holdfast.v1 import bus_pb2, log_pb2, topics_pb2

HOUR = 3_600.0


class Cluster:
    """The rows that all brokers have, and the leader's clock, which stamps them."""

    def __init__(self, partitions: int = 1, **limits: int) -> None:
        self.store = MemoryStore()
        self.machine = StateMachine()
        self.index = journal.read_meta(self.store.writer()).last_index
        level = Configuration((Member("n1"),), LATEST).encode()
        configuration.write_applied(self.store.writer(), configuration.StoredConfiguration(self.index, level))
        #: Seconds that have passed, and what the leader's clock says.
        self.passed = 0.0
        self.stamp = 1_000_000.0
        self.pace = 1.0
        limit = topics_pb2.BacklogLimit(group="g", **limits)
        create = log_pb2.CreateTopicOp(name="t", partitions=partitions)
        create.limits.backlog.append(limit)
        self.do(log_pb2.Op(create_topic=create))
        put = log_pb2.PutGroupOp(group="g", definition=bus_pb2.GroupDefinition(topics=["t"]))
        self.do(log_pb2.Op(put_group=put))
        self.join("m")

    @property
    def topic(self) -> TopicRow:
        with self.store.read() as reader:
            row = topics.find(reader, "t")
        assert row is not None
        return row

    def wait(self, seconds: float) -> None:
        self.passed += seconds
        self.stamp += seconds * self.pace

    def do(self, op: log_pb2.Op, blob: bytes = b"") -> None:
        self.index += 1
        entry = encode_entry(int(self.stamp * 1_000_000), [encode_op(op, [blob] if blob else [])])
        journal.append(self.store.writer(), self.index, 1, 0, entry)
        (result,) = self.machine.apply(self.store.writer(), self.index, entry).results
        assert not result.HasField("error"), result.error
        self.store.commit()

    def append(self, count: int = 1, partition: int = 0) -> None:
        op = log_pb2.AppendOp(topic_id=1)
        op.batches.add(partition=partition, count=count, length=1)
        self.do(log_pb2.Op(append=op), b"x")

    def settle(self, floor: int, partition: int = 0) -> None:
        op = log_pb2.SettleOp(group="g")
        op.flows.add(topic_id=1, partition=partition, floor=floor)
        self.do(log_pb2.Op(settle=op))

    def join(self, member: str) -> None:
        group_members.write(self.store.writer(), "g", member, MemberRow("", False, 0, 1))
        self.store.commit()

    def leave(self, member: str) -> None:
        group_members.delete(self.store.writer(), "g", member)
        self.store.commit()


class Broker:
    """One broker's view; its own clocks say anything, and only the monotonic one goes on evenly."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.backlogs = Backlogs(cluster.store, self, max_calls=2, max_bytes=1_000, sleep=self.sleep)
        self.meanwhile: Callable[[], None] | None = None

    async def sleep(self, seconds: float) -> None:
        """Let time pass at once, and do what is to be done ``meanwhile``."""
        self.cluster.wait(seconds)
        if self.meanwhile is not None:
            self.meanwhile()
        await asyncio.sleep(0)

    async def admit(self, size: int = 1, *, takes_refusals: bool = False) -> int:
        topic = self.cluster.topic
        return await self.backlogs.admit(topic, size, 10.0, takes_refusals=takes_refusals)

    def monotonic(self) -> float:
        return 5.0 + self.cluster.passed

    def wall_us(self) -> int:
        raise AssertionError("no wall clock of a broker matters")

    def ask(self) -> Pressure | None:
        self.cluster.wait(0.2)
        return self.backlogs.ask(self.cluster.topic)


def refused(pressure: Pressure | None) -> bool:
    return pressure is not None and pressure.refusal is not None


def paused(pressure: Pressure | None) -> int:
    assert not refused(pressure)
    return 0 if pressure is None else pressure.pause_ms


def test_pauses_grow_by_factors() -> None:
    assert [pause_ms(used) for used in (0.0, 0.49, 0.5, 0.75, 1.0, 9.0)] == [0, 0, 1, 32, 1_000, 1_000]


def test_producers_are_slowed_then_refused_then_welcome() -> None:
    cluster = Cluster(max_records=100)
    broker = Broker(cluster)
    pauses = []
    for _ in range(10):
        pauses.append(paused(broker.ask()))
        cluster.append(10)
    assert pauses == [0, 0, 0, 0, 0, 1, 4, 16, 63, 251]
    pressure = broker.ask()
    assert pressure is not None
    refusal = pressure.refusal
    assert refusal is not None
    assert (refusal.reason, refusal.retriable, refusal.retry_after_ms) == ("OVERLOADED", True, 1_000)
    assert refusal.metadata == {"cause": "backlog", "group": "g", "topic": "t"}
    assert "group 'g' is 100 records" in refusal.message
    cluster.settle(100)
    assert broker.ask() is None


@pytest.mark.parametrize("limits", [{"max_records": 1_000}, {"max_lag_ms": 60_000}])
@pytest.mark.parametrize(("records", "consumed_a_second"), [(1, 3), (10, 50), (100, 500)])
def test_producers_come_to_publish_as_fast_as_the_group_consumes(
    limits: dict[str, int], records: int, consumed_a_second: int
) -> None:
    """At any pace: the producer could publish twenty times a second, but waits as long as it is asked to."""
    cluster = Cluster(**limits)
    backlogs = Broker(cluster).backlogs
    stored = settled = 0.0
    waiting = []
    while cluster.passed < 300:
        seconds = 0.05 + paused(backlogs.ask(cluster.topic)) / 1_000
        cluster.append(records)
        stored += records
        cluster.wait(seconds)
        settled = min(stored, settled + consumed_a_second * seconds)
        cluster.settle(int(settled))
        waiting.append(stored - settled)
    assert settled / cluster.passed > 0.99 * consumed_a_second, "consumers always had something to do"
    late = waiting[len(waiting) * 3 // 4 :]
    assert max(late) < 1.2 * min(late), "the backlog stays as it is"


def test_a_limit_in_time() -> None:
    cluster = Cluster(max_lag_ms=10_000)
    broker = Broker(cluster)
    cluster.append()
    assert broker.ask() is None
    cluster.wait(4.5)
    assert broker.ask() is None
    cluster.wait(3)
    assert 10 < paused(broker.ask()) < 100
    cluster.append()
    cluster.wait(3)
    assert refused(broker.ask())
    cluster.settle(1)
    assert broker.ask() is None, "the second record is 3 s old"


def test_a_topic_without_limits() -> None:
    cluster = Cluster(max_records=1)
    update = log_pb2.UpdateTopicOp(name="t")
    broker = Broker(cluster)
    cluster.append(5)
    assert refused(broker.ask())
    cluster.do(log_pb2.Op(update_topic=update))
    assert broker.ask() is None
    update.limits.backlog.add(group="g", max_records=20)
    cluster.do(log_pb2.Op(update_topic=update))
    assert broker.ask() is None


def test_admitted_records_count_before_they_are_stored() -> None:
    cluster = Cluster(max_records=100)
    backlogs, topic = Broker(cluster).backlogs, cluster.topic
    answers = []
    for _ in range(5):
        answers.append(refused(backlogs.ask(topic)))
        backlogs.add(topic, 30)
    assert answers == [False, False, False, False, True], "none of it is stored"


def test_a_group_without_members_holds_nobody_up() -> None:
    cluster = Cluster(max_records=10)
    broker = Broker(cluster)
    cluster.append(10)
    assert refused(broker.ask())
    cluster.leave("m")
    cluster.wait(ABSENT_S - 1)
    assert refused(broker.ask()), "its consumers may be starting anew"
    cluster.wait(1)
    assert broker.ask() is None
    cluster.join("m2")
    assert refused(broker.ask())


def test_a_broker_that_has_just_started() -> None:
    """It knows at once what rows say, and holds nobody up for what it does not know."""
    cluster = Cluster(max_records=10)
    cluster.append(10)
    assert refused(Broker(cluster).ask())
    cluster.leave("m")
    assert Broker(cluster).ask() is None, "for all it knows nobody was there for years"


def test_a_group_that_is_deleted_and_made_anew() -> None:
    cluster = Cluster(max_records=10)
    broker = Broker(cluster)
    cluster.append(10)
    assert refused(broker.ask())
    cluster.leave("m")
    cluster.do(log_pb2.Op(delete_group=log_pb2.DeleteGroupOp(group="g")))
    assert broker.ask() is None
    elsewhere = bus_pb2.GroupDefinition(topics=["other"])
    cluster.do(log_pb2.Op(put_group=log_pb2.PutGroupOp(group="g", definition=elsewhere)))
    cluster.join("m")
    assert broker.ask() is None, "it does not read this topic"
    here = bus_pb2.GroupDefinition(topics=["t"])
    cluster.do(log_pb2.Op(put_group=log_pb2.PutGroupOp(group="g", definition=here)))
    assert refused(broker.ask()), "it begins with the first record"


def test_a_limit_in_time_holds_after_the_group_was_gone() -> None:
    cluster = Cluster(max_lag_ms=60_000)
    broker = Broker(cluster)
    cluster.append()
    assert broker.ask() is None
    cluster.leave("m")
    cluster.do(log_pb2.Op(delete_group=log_pb2.DeleteGroupOp(group="g")))
    assert broker.ask() is None
    here = bus_pb2.GroupDefinition(topics=["t"])
    cluster.do(log_pb2.Op(put_group=log_pb2.PutGroupOp(group="g", definition=here)))
    cluster.join("m")
    assert broker.ask() is None
    cluster.wait(60)
    assert refused(broker.ask())


def test_a_reading_in_steps_reads_each_partition_once(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(partitions=50, max_records=10)
    reads: list[int] = []
    read = partitions.read_state

    def counted(reader: Reader, topic_id: int, partition: int) -> partitions.PartitionState | None:
        reads.append(partition)
        return read(reader, topic_id, partition)

    monkeypatch.setattr(partitions, "read_state", counted)
    reading = BacklogReading(cluster.topic)
    with cluster.store.read() as reader:
        while not reading.step(reader, 1):
            pass
    assert len(reads) <= 100


def test_the_leader_s_clock_leaps_ahead() -> None:
    cluster = Cluster(max_lag_ms=60_000)
    broker = Broker(cluster)
    for _ in range(10):
        cluster.append()
        assert broker.ask() is None
    cluster.stamp += HOUR
    for _ in range(10):
        cluster.append()
        assert broker.ask() is None, "no record is older than a few seconds"
    cluster.wait(60)
    assert refused(broker.ask()), "the time that passes counts"
    cluster.append()
    cluster.settle(15)
    assert refused(broker.ask())
    cluster.settle(20)
    assert broker.ask() is None


def test_the_leader_s_clock_is_put_back() -> None:
    """Its stamps go on, slower, until its clock is there again: hours later."""
    cluster = Cluster(max_lag_ms=60_000)
    broker = Broker(cluster)
    cluster.append()
    assert broker.ask() is None
    cluster.pace = 0.9
    for stored in range(1, 1_000):
        cluster.wait(10)
        cluster.append()
        assert broker.ask() is None
        cluster.settle(stored)
    cluster.wait(67)
    assert refused(broker.ask())


def test_a_producer_that_comes_now_and_then() -> None:
    """Between its publishes nobody looks; that is no leap of the clock."""
    cluster = Cluster(max_lag_ms=60_000)
    broker = Broker(cluster)
    cluster.append()
    assert broker.ask() is None
    for _ in range(3):
        cluster.wait(HOUR)
        assert refused(broker.ask())
        cluster.append()
        assert refused(broker.ask())


async def test_producers_that_accept_refusals_get_a_pause_hint_and_then_an_error() -> None:
    cluster = Cluster(max_records=100)
    broker = Broker(cluster)
    assert await broker.admit(takes_refusals=True) == 0
    cluster.append(90)
    cluster.wait(1)
    assert await broker.admit(takes_refusals=True) == 251
    cluster.append(10)
    cluster.wait(1)
    with pytest.raises(OverloadedError, match="group 'g'"):
        await broker.admit(takes_refusals=True)
    assert cluster.passed == 2


async def test_others_are_kept_waiting() -> None:
    cluster = Cluster(max_records=100)
    broker = Broker(cluster)
    cluster.append(90)
    assert await broker.admit() == 0
    assert cluster.passed == 0.251, "it had to pause before"
    cluster.append(10)
    began = cluster.passed
    with pytest.raises(OverloadedError, match="group 'g'"):
        await broker.admit()
    assert cluster.passed == pytest.approx(began + 10), "its time was up"

    began = cluster.passed

    def consume() -> None:
        if cluster.passed > began + 2:
            cluster.settle(100)

    broker.meanwhile = consume
    assert await broker.admit() == 0
    assert cluster.passed == pytest.approx(began + 2.25)


async def test_waiting_publishes_continue_when_the_limit_is_removed() -> None:
    cluster = Cluster(max_records=10)
    broker = Broker(cluster)
    cluster.append(10)
    update = log_pb2.Op(update_topic=log_pb2.UpdateTopicOp(name="t"))
    broker.meanwhile = lambda: cluster.do(update)
    assert await broker.admit() == 0
    assert cluster.passed < 1


async def test_waiting_publishes_fail_when_the_broker_stops() -> None:
    cluster = Cluster(max_records=10)
    broker = Broker(cluster)
    cluster.append(10)
    broker.meanwhile = broker.backlogs.close
    with pytest.raises(UnavailableError):
        await broker.admit()
    assert cluster.passed < 1


async def test_waiting_publishes_are_bounded() -> None:
    """They share the room of all publishes, which others need."""
    cluster = Cluster(max_records=10)
    broker = Broker(cluster)
    cluster.append(10)
    for sizes, refused_at_once in (((1, 1), True), ((5_000, 1), True), ((1,), False)):
        held = [asyncio.create_task(broker.admit(size)) for size in sizes]
        await asyncio.sleep(0)
        began = cluster.passed
        with pytest.raises(OverloadedError):
            await broker.admit()
        assert (cluster.passed - began < 1) == refused_at_once
        assert all(
            isinstance(each, OverloadedError) for each in await asyncio.gather(*held, return_exceptions=True)
        )


async def test_many_partitions_are_read_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also while nobody asks: who was refused may come back a second later."""
    monkeypatch.setattr(backlog, "_ROWS", 3)
    cluster = Cluster(partitions=10, max_records=10)
    broker = Broker(cluster)
    for partition in range(10):
        cluster.append(1, partition)
    assert broker.ask() is None, "it does not know yet"
    loop = asyncio.get_running_loop()
    for _ in range(10):
        turn = loop.create_future()
        loop.call_later(0, turn.set_result, None)
        await turn
    assert refused(broker.backlogs.ask(cluster.topic))


def test_a_store_that_closes() -> None:
    cluster = Cluster(max_records=1)
    broker = Broker(cluster)
    topic = cluster.topic
    cluster.append(5)
    cluster.store.close()
    assert broker.backlogs.ask(topic) is None


def test_descriptions() -> None:
    cluster = Cluster(max_records=10)

    def described() -> Any:
        with cluster.store.read() as reader:
            (found,) = describe_backlogs(reader, cluster.topic, int(cluster.stamp * 1_000_000))
        return found.state, found.records, found.lag_ms, found.used

    assert described() == (topics_pb2.BACKLOG_STATE_LIMITS, 0, 0, 0.0)
    cluster.append(5)
    cluster.wait(2)
    assert described() == (topics_pb2.BACKLOG_STATE_LIMITS, 5, 2_000, 0.5)
    cluster.leave("m")
    assert described() == (topics_pb2.BACKLOG_STATE_NO_MEMBERS, 5, 2_000, 0.5)
    cluster.do(log_pb2.Op(delete_group=log_pb2.DeleteGroupOp(group="g")))
    assert described() == (topics_pb2.BACKLOG_STATE_NO_GROUP, 0, 0, 0.0)

"""The synchronous client, from threads."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from queue import Queue

import pytest

import holdfast
from holdfast.client.blocking.loop_thread import LoopThread
from holdfast.client.model.events import Assigned, SubscriptionEvent
from holdfast.errors import ClosedError, InvalidArgumentError, UnavailableError, UnknownTopicError
from tests.support.fake_bus import FakeCluster
from tests.support.waiting import eventually_sync


@pytest.fixture
def cluster() -> Iterator[FakeCluster]:
    """A cluster on a loop and thread of its own."""
    made = FakeCluster(1)
    started, stop = threading.Event(), asyncio.Event()
    loop = asyncio.new_event_loop()

    async def serve() -> None:
        async with made:
            started.set()
            await stop.wait()

    def main() -> None:
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(serve())

    thread = threading.Thread(target=main)
    thread.start()
    assert started.wait(10)
    yield made
    loop.call_soon_threadsafe(stop.set)
    thread.join()


def test_publish_replay_and_subscribe_work_end_to_end(cluster: FakeCluster) -> None:
    with holdfast.connect_sync(cluster.endpoints) as bus:
        bus.create_topic("t", partitions=1)
        assert bus.publish("t", b"0", "k", headers={"a": "b"}, timestamp=7) == holdfast.Ack("t", 0, 0)
        assert bus.publish_many("t", [b"1", b"2"]).count == 2
        for number in range(3, 3000):
            bus.send("t", b"%d" % number)
        bus.flush()
        assert cluster.values("t") == [[b"%d" % number for number in range(3000)]]
        assert [int(record.value) for record in bus.replay("t")] == list(range(3000))
        assert sum(map(len, bus.replay_batches("t"))) == 3000
        with bus.subscribe("t", group="g", max_in_flight=10) as subscription:
            for record in subscription:
                record.ack()
                if record.offset == 99:
                    break
            assert subscription.committed() == {("t", 0): 100}
        assert bus.topic("t").partitions == 1
        assert list(bus.statuses()) == cluster.endpoints


def test_iteration_resumes_at_the_next_record_after_a_break_statement(cluster: FakeCluster) -> None:
    with holdfast.connect_sync(cluster.endpoints) as bus:
        bus.create_topic("t", partitions=1)
        bus.publish_many("t", [b""] * 30)
        cluster.whole_batches = True
        seen = []
        with bus.subscribe("t", group="g") as subscription:
            for _ in range(6):
                for record in subscription:
                    seen.append(record.offset)
                    if len(seen) % 5 == 0:
                        break
        assert seen == list(range(30))


def test_a_redelivered_record_is_not_yielded_twice(cluster: FakeCluster) -> None:
    again = threading.Semaphore(0)

    def heard(event: SubscriptionEvent) -> None:
        if isinstance(event, Assigned):
            again.release()

    with holdfast.connect_sync(cluster.endpoints) as bus:
        bus.create_topic("t", partitions=1)
        bus.publish_many("t", [b""] * 10)
        cluster.whole_batches = True
        cluster.subscribe_faults.append(1)  # once there is room for more than the first batch
        bus.publish_many("t", [b""] * 10)
        with bus.subscribe("t", group="g", max_in_flight=10, on_event=heard) as subscription:
            records = iter(subscription)
            first = next(records)
            first.ack()
            for _ in range(2):
                assert again.acquire(timeout=10)
            seen = [first.offset]
            for record in records:
                seen.append(record.offset)
                if record.offset == 10:
                    break
        assert seen == list(range(11))


def test_auto_ack(cluster: FakeCluster) -> None:
    with holdfast.connect_sync(cluster.endpoints) as bus:
        bus.create_topic("t", partitions=1)
        bus.publish_many("t", [b""] * 10)
        with bus.subscribe("t", group="g", auto_ack=True, max_in_flight=5) as subscription:
            for record in subscription:
                if record.offset == 7:
                    break
        assert cluster.committed[("t", 0)] == 7


def test_idempotency_keys(cluster: FakeCluster) -> None:
    with holdfast.connect_sync(cluster.endpoints) as bus:
        bus.create_topic("t", partitions=1)
        assert bus.publish("t", b"0", idempotency_key="order-17") == holdfast.Ack("t", 0, 0)
        assert bus.publish("t", b"1", idempotency_key="order-17") == holdfast.Ack("t", 0, 0, duplicate=True)
        assert cluster.values("t") == [[b"0"]]


def test_many_threads(cluster: FakeCluster) -> None:
    with holdfast.connect_sync(cluster.endpoints) as bus:
        bus.create_topic("t")

        def work(thread: int) -> None:
            for number in range(50):
                bus.publish("t", b"%d" % (thread * 1000 + number), "k")
                bus.send("t", b"%d" % (thread * 1000 + 500 + number), "k")

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(work, range(8)))
        bus.flush()
        (log,) = cluster.values("t")
        assert len(log) == len(set(log)) == 800
        for thread in range(8):
            own = [int(v) % 1000 for v in log if int(v) // 1000 == thread]
            assert [n for n in own if n < 500] == list(range(50))
            assert [n for n in own if n >= 500] == list(range(500, 550))


def test_errors_surface(cluster: FakeCluster) -> None:
    with holdfast.connect_sync(cluster.endpoints) as bus:
        with pytest.raises(UnknownTopicError):
            bus.publish("no", b"x")
        with pytest.raises(InvalidArgumentError):
            bus.publish("no", object())
        with pytest.raises(UnknownTopicError):
            next(bus.replay("no"))
        bus.send("no", b"x")
        with pytest.raises(UnknownTopicError):
            bus.flush()
    calls: list[Callable[[], object]] = [
        bus.topics,
        bus.flush,
        lambda: bus.publish("t", b"x"),
        lambda: bus.send("t", b"x"),
        lambda: next(bus.replay("t")),
        lambda: bus.subscribe("t", "g"),
    ]
    for call in calls:
        with pytest.raises(ClosedError):
            call()
    bus.close()


def test_close_raises_for_a_failed_send(cluster: FakeCluster) -> None:
    bus = holdfast.connect_sync(cluster.endpoints)
    bus.send("no", b"x")
    with pytest.raises(UnknownTopicError):
        bus.close()


def test_an_invalid_send_does_not_block_later_sends(cluster: FakeCluster) -> None:
    with holdfast.connect_sync(cluster.endpoints) as bus:
        bus.create_topic("t", partitions=1)
        bus.send(["t"], b"0")  # type: ignore[arg-type]
        bus.send("t", b"1")
        with pytest.raises(holdfast.errors.InvalidArgumentError, match="the topic comes first"):
            bus.flush()
        bus.flush()
        assert cluster.values("t") == [[b"1"]]


def test_a_waiting_reader_gets_closed_error_when_another_thread_closes(cluster: FakeCluster) -> None:
    bus = holdfast.connect_sync(cluster.endpoints)
    bus.create_topic("t", partitions=1)
    bus.publish("t", b"0")
    records = bus.replay("t", follow=True)
    assert next(records).value == b"0"
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(next, records)
        while not waiting.running():
            pass
        bus.close()
        with pytest.raises(ClosedError):
            waiting.result(10)


def test_calls_during_the_loops_shutdown_get_closed_error() -> None:
    loop = LoopThread()
    ending, told = threading.Event(), threading.Event()

    async def ends_late() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ending.set()
            while not told.is_set():
                await asyncio.sleep(0)

    async def comes_late() -> None:
        told.set()
        await asyncio.Event().wait()

    def come_late() -> None:
        assert ending.wait(10)
        try:
            loop.run(comes_late())
        finally:
            told.set()

    calls = [partial(loop.run, ends_late()), come_late]
    ended: Queue[BaseException] = Queue()

    def call(what: Callable[[], None]) -> None:
        try:
            what()
        except ClosedError as error:
            ended.put(error)

    for each in calls:
        threading.Thread(target=call, args=(each,), daemon=True).start()
    loop.run(asyncio.sleep(0))
    loop.stop()
    for _ in calls:
        ended.get(timeout=10)


def test_a_failed_connect_leaves_no_thread() -> None:
    before = threading.active_count()
    with pytest.raises(UnavailableError):
        holdfast.connect_sync("127.0.0.1:1", connect_timeout=0.2)
    assert threading.active_count() == before


def test_a_closed_client_can_be_opened_again(cluster: FakeCluster) -> None:
    bus = holdfast.connect_sync(cluster.endpoints)
    bus.create_topic("t", partitions=1)
    for _ in range(3):
        with bus:
            bus.send("t", b"0")
        with pytest.raises(ClosedError):
            bus.send("t", b"0")
    assert cluster.values("t") == [[b"0"] * 3]


def test_records_sent_before_an_exception_are_delivered(cluster: FakeCluster) -> None:
    def fail() -> None:
        with holdfast.connect_sync(cluster.endpoints) as bus:
            bus.create_topic("t", partitions=1)
            bus.send("t", b"0")
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()
    assert cluster.values("t") == [[b"0"]]


def test_leaving_with_an_error(cluster: FakeCluster) -> None:
    before = threading.active_count()
    bus = holdfast.connect_sync(cluster.endpoints)
    bus.__exit__(ValueError, ValueError(), None)
    assert threading.active_count() == before


def test_a_send_that_the_client_refuses_is_logged_before_any_flush(cluster, caplog):
    with holdfast.connect_sync(cluster.endpoints) as bus:
        bus.send("t", b"x", priority="highest")
        eventually_sync(lambda: "a send to topic t has failed" in caplog.text, interval=0.001)
        with pytest.raises(InvalidArgumentError):
            bus.flush()


def test_a_record_that_found_the_buffer_full_is_sent_without_another_call(cluster, monkeypatch):
    send, refusals = holdfast.Client.send, [holdfast.errors.OverloadedError("the buffer is full")]

    def send_unless_full(*arguments, **options):
        if refusals:
            raise refusals.pop()
        send(*arguments, **options)

    monkeypatch.setattr(holdfast.Client, "send", send_unless_full)
    with holdfast.connect_sync(cluster.endpoints) as bus:
        bus.create_topic("t", partitions=1)
        bus.send("t", b"x")
        eventually_sync(lambda: cluster.values("t") == [[b"x"]])

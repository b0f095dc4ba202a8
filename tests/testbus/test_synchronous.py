"""A TestBus in a test without an event loop."""

import sqlite3
import threading
import time
from contextlib import closing, contextmanager
from datetime import timedelta

import pytest

import holdfast
from holdfast import Context, Retry, SyncClient
from holdfast.errors import ClosedError, FailedPreconditionError, InvalidArgumentError, UnknownTopicError
from holdfast.outbox import Relay, SqliteOutbox
from holdfast.testing import TestBus, embedded_sync


@pytest.fixture
def bus():
    return holdfast.connect_sync("broker.invalid:7450", lazy=True)


@pytest.fixture
def setup(tmp_path):
    path = tmp_path / "bus.toml"
    path.write_text('[topics.orders]\npartitions = 2\nidempotency_ttl = "1h"\n')
    return path


def values(test, topic):
    return [record.value for record in test.records(topic)]


def test_retries_go_by_virtual_time_and_each_block_begins_empty(bus):
    times = []

    @bus.subscriber("orders", group="g", retry=Retry(attempts=2, initial=60, jitter=0), dead_letter="dead")
    def bill(order: str, client: SyncClient):
        times.append(client.clock.now())
        client.send("tries", order)
        raise ValueError("the bank is closed")

    for _ in range(2):
        with TestBus(bus) as test:
            bus.create_topic("tries")
            bus.send("orders", "book")
            test.settle()
            assert (test.attempts("g"), values(test, "tries")) == ([1], [b"book"])
            test.restart_broker()
            test.advance(3600)
            assert (test.attempts("g"), len(test.dead_letters("dead"))) == ([1, 2], 1)
            assert timedelta(seconds=60) <= times[-1] - times[-2] < timedelta(seconds=61)
        with pytest.raises(ClosedError):
            bus.topics()


def test_plain_functions_run_one_at_a_time_on_the_tests_thread(bus, caplog):
    steps = []

    def note(step):
        steps.append((step, threading.current_thread()))

    @contextmanager
    def lifespan(client):
        client.create_topic("orders", partitions=5)
        note("open")
        yield "state"
        client.topics()
        note("close")

    bus.lifespan = lifespan

    @bus.subscriber("orders", group="g", concurrency=4, on_assigned=lambda _: note("assigned"))
    def bill(order: str, context: Context[str]):
        note(context.state)
        time.sleep(0.5 if order == "a" else 0)  # This is longer than the patience, which must not apply.
        note("end")

    with TestBus(bus, patience=0.4) as test:
        bus.publish_many("orders", ["a", "b", "c"], keys=["a", "b", "c"])
        assert [step for step, _ in steps] == ["open"]
        test.settle()
        assert [step for step, _ in steps if step in ("state", "end")] == ["state", "end"] * 3
    assert {step for step, _ in steps} == {"open", "assigned", "state", "end", "close"}
    assert {thread for _, thread in steps} == {threading.current_thread()}
    assert bus.lifespan is lifespan
    assert "continuing without" not in caplog.text


def test_a_relay_and_a_handler_share_a_connection_that_is_bound_to_the_tests_thread(bus, setup):
    class SharedOutbox(SqliteOutbox):
        def close(self, connection):
            pass

    outbox, seen = SharedOutbox(), []

    @bus.subscriber("orders", group="g")
    def count_down(number: int):
        seen.append(number)
        if number:
            with db:
                db.execute("BEGIN")
                outbox.put(db, "orders", str(number - 1))

    with closing(sqlite3.connect(":memory:")) as db, TestBus(bus, setup=setup) as test:
        outbox.create(db)
        db.commit()
        test.include_relay(Relay(bus, outbox, lambda: db))
        test.publish("orders", "3")
        test.settle()
        assert seen == [3, 2, 1, 0]
        with pytest.raises(InvalidArgumentError, match="client of this TestBus"):
            test.include_relay(Relay(holdfast.connect("other.invalid:1"), outbox, lambda: db))


def test_a_bus_without_a_client_has_the_same_methods():
    with TestBus() as test:

        @test.subscriber("in", group="g")
        async def pass_on(value: bytes, client: holdfast.Client):
            await client.clock.sleep(60)
            await client.publish("out", value)

        with test.transaction() as transaction:
            transaction.publish("in", "first")
        test.publish_later("in", "second", delay=3600)
        test.advance(61)
        assert [record.value for record in test.replay("out")] == [b"first"]
        test.advance(3600)
        assert test.members == ["g-1"]
    assert values(test, "out") == [b"first", b"second"]


def test_the_program_may_open_and_close_its_client_inside_the_block(bus):
    with TestBus(bus) as test:
        test.create_topic("orders")
        for order in ("a", "b"):
            with bus:
                bus.send("orders", order, key="k")
        assert values(test, "orders") == [b"a", b"b"]


def test_the_end_of_the_block_reports_a_lost_record(bus):
    with pytest.raises(UnknownTopicError), TestBus(bus):
        bus.send("misspelt", "book")


@pytest.mark.parametrize("error", [KeyboardInterrupt, ValueError])
def test_a_lifespan_that_fails_leaves_a_client_that_works(bus, error):
    @contextmanager
    def lifespan(_):
        raise error
        yield

    bus.lifespan = lifespan
    with pytest.raises(error), TestBus(bus):
        pass
    with TestBus(bus, state=None):
        assert bus.topics() == []


def test_a_handler_that_calls_settle_fails_and_does_not_hang(bus):
    @bus.subscriber("orders", group="g", retry=Retry(attempts=1), dead_letter="dead")
    def bill(order: str):
        test.settle()

    with TestBus(bus) as test:
        test.publish("orders", "book")
        test.settle()
        assert "only the test can call settle" in test.dead_letters("dead")[0].errors[-1][1]


async def test_the_wrong_kind_of_with_block_raises_an_error_that_names_the_right_one(bus):
    with pytest.raises(InvalidArgumentError, match="without async"):
        await TestBus(bus).__aenter__()
    with pytest.raises(InvalidArgumentError, match="async with"), TestBus(holdfast.connect("a.invalid:1")):
        pass


def test_an_embedded_broker_takes_a_setup_file_and_its_open_client_is_refused(bus, setup):
    with embedded_sync(client=bus, setup=setup):
        assert bus.topic("orders").idempotency_ttl_ms == 3_600_000
        with pytest.raises(FailedPreconditionError, match="lazy=True"), TestBus(bus):
            pass
        assert bus.topic("orders").partitions == 2

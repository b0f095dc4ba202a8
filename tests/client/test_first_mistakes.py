"""The mistakes of a new user get a message that names the cause."""

import pytest

import holdfast
from holdfast import BacklogLimit, Condition
from holdfast.errors import InvalidArgumentError, UnknownTopicError
from holdfast.testing import TestBus


@pytest.fixture
async def bus():
    client = holdfast.connect("127.0.0.1:1")
    async with TestBus(client), client:
        await client.create_topic("billing.events")
        yield client


async def test_settings_that_an_existing_topic_lacks_are_named(bus, caplog):
    backlog = [BacklogLimit("b", max_records=5), BacklogLimit("a", max_lag_ms="1m")]
    settings = {"retention": "1d", "priority": "bulk", "compact_after": "5ms", "backlog": backlog}
    for same in (settings, settings | {"backlog": reversed(backlog)}, {}):
        await bus.create_topic("t", if_not_exists=True, **same)
    assert caplog.messages == []
    await bus.create_topic("billing.events", if_not_exists=True, **settings)
    (message,) = caplog.messages
    assert "retention is 'none', not '1d'" in message
    assert all(name in message for name in settings)


async def test_a_test_bus_names_them_too(caplog):
    async with TestBus() as test:
        for retention in ("1s", 1000, "2s"):
            test.create_topic("t", if_not_exists=True, retention_ms=retention)
    (message,) = caplog.messages
    assert "retention is '1s', not '2s'" in message


async def test_a_value_in_place_of_the_topic_is_explained(bus):
    with pytest.raises(InvalidArgumentError, match="the topic comes first"):
        await bus.publish_many([{"id": 1}], "billing.events")
    for call in (bus.publish, bus.send, bus.transaction().publish):
        with pytest.raises(InvalidArgumentError, match="not dict; the topic comes first"):
            call({"id": 1}, "billing.events")


async def test_an_integer_header_is_stored_as_its_text(bus):
    await bus.publish("billing.events", "v", headers={"v": 2})
    assert [dict(record.headers)["v"] async for record in bus.replay("billing.events")] == [b"2"]
    with pytest.raises(InvalidArgumentError, match="bytes, text, an integer or a UUID, not float"):
        bus.publish("billing.events", "v", headers={"v": 2.5})


async def test_a_mistyped_topic_gets_a_suggestion(bus):
    for typed in ("billing.event", "billing.eventss", "Billing_Events", "billin.gevents", "illing.events"):
        with pytest.raises(UnknownTopicError, match=r"did you mean 'billing\.events'"):
            await bus.publish(typed, "v")
        with pytest.raises(UnknownTopicError, match=r"did you mean 'billing\.events'"):
            await anext(bus.replay(typed))
    with pytest.raises(UnknownTopicError, match=r"create it first$"):
        await bus.topic("billing.orders")


def test_errors_can_be_caught_by_their_short_names():
    assert holdfast.InvalidArgumentError is InvalidArgumentError
    assert not hasattr(holdfast, "NoSuchError")


def test_a_condition_says_that_timestamp_takes_no_field():
    with pytest.raises(InvalidArgumentError, match="takes only a literal"):
        Condition("timestamp(json.due) < timestamp")
    Condition("json.due < '2026-01-31T12:00:00Z'")


async def test_a_testbus_takes_the_clients_settings_of_a_topic(caplog):
    backlog = (holdfast.BacklogLimit("g", max_records=5),)
    bus = holdfast.connect("127.0.0.1:1")
    async with TestBus(bus) as test, bus:
        for partitions in (2, 0):
            test.create_topic("t", partitions, if_not_exists=True, priority="bulk", backlog=backlog)
        topic = await bus.topic("t")
        assert (topic.partitions, topic.priority, topic.backlog, caplog.text) == (2, "bulk", backlog, "")
        with pytest.raises(holdfast.InvalidArgumentError, match="max_record_bytes"):
            test.create_topic("other", max_record_bytes="1m")


@pytest.mark.parametrize(
    ("call", "unit", "timestamp"),
    [
        ("publish", "seconds", 1_790_000_000),
        ("keyed", "milliseconds", 1_790_000_000_000),
        ("many", "nanoseconds", 1_790_000_000_000_000_000),
        ("transaction", "seconds", 900_000_000),
    ],
)
async def test_an_event_time_in_another_unit_is_refused(bus, caplog, call, unit, timestamp):
    async def publish(time):
        if call == "many":
            await bus.publish_many("billing.events", ["v"], timestamps=[time])
        elif call == "transaction":
            async with bus.transaction() as transaction:
                transaction.publish("billing.events", "v", timestamp=time)
        else:
            key = str(time) if call == "keyed" else None
            await bus.publish("billing.events", "v", timestamp=time, idempotency_key=key)

    await bus.change_topic("billing.events", idempotency_ttl_ms="1h")
    for fine in (1_790_000_000_000_000, 0, "1970-01-02T00:00Z"):
        await publish(fine)
    assert caplog.messages == []
    for time in timestamp, timestamp + 1:
        with pytest.raises(holdfast.InvalidArgumentError, match=f"looks like {unit}"):
            await publish(time)

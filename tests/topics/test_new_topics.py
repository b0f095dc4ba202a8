"""A new topic remembers idempotency keys for a day, however it is created. Existing topics do not change."""

import pytest

from holdfast.errors import FailedPreconditionError
from holdfast.testing import TestBus
from holdfast.v1 import topics_pb2
from holdfast.v1.methods import Topics
from tests.apply.kit import apply, empty_cluster, exported, passes

DAY_MS = 86_400_000


@pytest.fixture
async def bus():
    async with empty_cluster() as client:
        yield client


async def test_a_new_topic_drops_a_repeated_publish(bus):
    assert (await bus.create_topic("t")).idempotency_ttl_ms == DAY_MS
    acks = [await bus.publish("t", b"x", idempotency_key="k") for _ in range(2)]
    assert [ack.duplicate for ack in acks] == [False, True]


async def test_the_brokers_give_the_default_to_clients_in_any_language(bus):
    topic = await bus._connected.call(Topics.CreateTopic, topics_pb2.CreateTopicRequest(name="t"), None)
    assert topic.limits.idempotency_ttl_ms == DAY_MS


@pytest.mark.parametrize("none", [{"idempotency_ttl": "none"}, {"idempotency_ttl_ms": 0}])
async def test_a_topic_can_refuse_keys_and_if_not_exists_leaves_it_so(bus, none, caplog):
    await bus.create_topic("t", **none)
    assert (await bus.create_topic("t", if_not_exists=True)).idempotency_ttl_ms == 0
    assert not caplog.text
    with pytest.raises(FailedPreconditionError, match="no idempotency_ttl"):
        await bus.publish("t", b"x", idempotency_key="k")


async def test_a_test_bus_has_the_same_default():
    async with TestBus() as test:
        test.create_topic("named")
        test.create_topic("without", idempotency_ttl="none")
        await test.publish("first-used", b"x", idempotency_key="k")
        found = {topic.name: topic.idempotency_ttl_ms for topic in await test._client.topics()}
    assert found == {"named": DAY_MS, "without": 0, "first-used": DAY_MS}


async def test_a_strict_file_leaves_both_old_and_new_topics_alone(bus):
    await bus.create_topic("old", idempotency_ttl="none")
    await bus.create_topic("changed", idempotency_ttl="1h")
    text = '[topics.old]\n[topics.new]\n[topics.changed]\n[topics.without]\nidempotency_ttl = "none"'
    for _ in range(2):
        await apply(bus, text, strict=True)
        assert await passes(bus, text, strict=True, names=["*"])
        found = {topic.name: topic.idempotency_ttl_ms for topic in await bus.topics()}
        assert found == {"old": 0, "new": DAY_MS, "changed": DAY_MS, "without": 0}


async def test_an_export_keeps_a_topic_without_keys(bus):
    await bus.create_topic("old", idempotency_ttl="none")
    async with empty_cluster() as other:
        await apply(other, (await exported(bus))[0])
        assert (await other.topic("old")).idempotency_ttl_ms == 0

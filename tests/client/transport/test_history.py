"""Addresses that lead to another cluster. The fake brokers check no history, so the client must."""

import asyncio
from dataclasses import replace

import pytest

import holdfast
from holdfast.client.options import ClientOptions
from holdfast.client.transport.connection import Connection
from holdfast.client.transport.effects import REAL
from holdfast.errors import HistoryChangedError, UnavailableError
from tests.support.fake_bus import FakeCluster
from tests.support.model_broker import ModelBroker


@pytest.fixture
async def clusters():
    async with FakeCluster(1) as own, FakeCluster(1) as other:
        own.history, other.history = b"a" * 16, b"b" * 16
        own.topics["t"], other.topics["t"] = ModelBroker(1), ModelBroker(1)
        yield own, other


@pytest.mark.parametrize("differs_by", ["history", "cluster_id"])
async def test_a_discovered_address_of_another_cluster_gets_no_call(clusters, differs_by, caplog):
    own, other = clusters
    if differs_by == "cluster_id":
        own.history, other.history, other.cluster_id = b"", b"", "laptop"
    own.advertised, other.term = other.endpoints, 9
    async with holdfast.connect(own.endpoints) as bus:
        own.call_faults.append(UnavailableError("retry at the next broker"))
        await bus.create_topic("new")
        await bus.publish("t", b"x")
        assert bus.health().history_changes == 0
    assert (own.values("t"), other.values("t")) == ([[b"x"]], [[]])
    assert "new" not in other.topics
    assert caplog.text.count("another cluster answers there") == 1


async def test_a_client_stays_while_a_given_broker_of_its_history_has_a_leader(clusters):
    own, other = clusters
    await other.nodes[0].stop()
    async with holdfast.connect([*own.endpoints, *other.endpoints]) as bus:
        await other.nodes[0].start()
        other.term = 9
        connection = bus._connected
        async with asyncio.timeout(10):
            while connection._history_watch._task is None:
                await connection.newer_leader(1)
                await asyncio.sleep(0.05)
        await connection._history_watch._task
        await bus.publish("t", b"x")
        assert bus.health().history_changes == 0
    assert (own.values("t"), other.values("t")) == ([[b"x"]], [[]])


async def test_a_client_follows_its_given_address_to_a_lower_term_and_ends_its_replay(clusters):
    own, _ = clusters
    own.term = 9
    async with holdfast.connect(own.endpoints) as bus:
        await bus.publish("t", b"old")
        replay = bus.replay("t", follow=True)
        assert (await anext(replay)).value == b"old"
        await own.nodes[0].stop()
        own.history, own.term, own.topics["t"] = b"c" * 16, 1, ModelBroker(1)
        await own.nodes[0].start()
        await bus.publish_many("t", [b"new-0", b"new-1"])
        assert own.values("t") == [[b"new-0", b"new-1"]]
        with pytest.raises(HistoryChangedError):
            await anext(record async for record in replay if isinstance(record, holdfast.Record))


async def test_a_client_without_discovery_learns_an_id_that_comes_after_it_has_connected(clusters):
    own, _ = clusters
    own.history = b""
    connection = Connection(own.endpoints, ClientOptions(discover=False), replace(REAL, look_seconds=0.02))
    await connection.start()
    try:
        own.history = b"a" * 16
        await asyncio.wait_for(connection._following[-1], 10)
        assert connection.history.id == own.history
    finally:
        await connection.close()

"""A broker that would silently ignore fields of a request gets only the calls of the Cluster service."""

import asyncio

import pytest

import holdfast
from holdfast.client.transport.endpoint import Endpoint
from holdfast.errors import HoldfastError
from tests.support.fake_bus import FakeCluster
from tests.support.model_broker import ModelBroker

_STATUS = "/holdfast.v1.Cluster/GetStatus"


@pytest.fixture
def sent(monkeypatch):
    """Collect the address and the path of each call that a client begins."""
    found, unary, begin = [], Endpoint.unary, Endpoint._begin

    def noted_unary(endpoint, method, *rest):
        found.append((endpoint.address, method.path))
        return unary(endpoint, method, *rest)

    def noted_begin(endpoint, kind, path, *rest, **options):
        found.append((endpoint.address, path))
        return begin(endpoint, kind, path, *rest, **options)

    monkeypatch.setattr(Endpoint, "unary", noted_unary)
    monkeypatch.setattr(Endpoint, "_begin", noted_begin)
    return found


def fake(size, version="1.4.0", highest_level=11, level=11):
    cluster = FakeCluster(size)
    cluster.topics["t"], cluster.level = ModelBroker(1), level
    for node in cluster.nodes:
        node.version, node.highest_level = version, highest_level
    return cluster


async def first(records):
    return await anext(aiter(records))


async def commit(bus):
    async with bus.transaction() as transaction:
        transaction.publish("t", b"x")


CALLS = {
    "topic": lambda bus: bus.topic("t"),
    "publish": lambda bus: bus.publish("t", b"x"),
    "transaction": commit,
    "replay": lambda bus: first(bus.replay("t")),
    "subscribe": lambda bus: first(bus.subscribe("t", group="g", give_up_after=1.0)),
    "dead letters": lambda bus: first(bus.dead_letters("t")),
}


@pytest.mark.parametrize(
    ("version", "highest_level", "level", "advice"),
    [
        ("0.1.0", 0, 0, "upgrade the brokers to 1.4"),
        ("1.1.0", 10, 10, "upgrade the brokers to 1.4"),
        ("1.3.0", 11, 11, "upgrade the brokers to 1.4"),
        ("1.4.0", 11, 10, "holdfast cluster upgrade"),
    ],
)
async def test_each_call_says_what_to_do_and_is_not_sent(sent, version, highest_level, level, advice):
    async def refused(call, seconds=1.0):
        async with holdfast.connect(cluster.endpoints, timeout=seconds, delivery_timeout=seconds) as bus:
            with pytest.raises(HoldfastError) as caught:
                await call(bus)
            assert (await bus.status(timeout=30)).version == version
        # On a busy machine, the deadline can pass while the client asks for a broker's release.
        if "did not answer in time" in str(caught.value) and seconds < 16:
            await refused(call, 2 * seconds)
        else:
            caught.match(advice)

    async with fake(2, version, highest_level, level) as cluster:
        await asyncio.gather(*map(refused, CALLS.values()))
    assert {path for _, path in sent} == {_STATUS}


async def test_a_call_waits_for_the_level(sent):
    async with fake(1, level=1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        publishing = asyncio.ensure_future(bus.publish("t", b"x"))
        while len(sent) < 4 and not publishing.done():
            await bus.status()
        assert not publishing.done()
        cluster.level = 11
        await publishing
        assert cluster.values("t") == [[b"x"]]


async def test_a_given_address_is_checked_although_another_broker_has_answered_first(sent):
    async with fake(2) as cluster:
        new, old = cluster.nodes
        old.version = "1.3.0"
        await old.stop()
        async with holdfast.connect(cluster.endpoints) as bus:
            await old.start()
            await new.stop()
            with pytest.raises(HoldfastError):
                await bus.topic("t", timeout=1.0)
            await new.start()
            await bus.topic("t")
    assert {path for address, path in sent if address == old.address} == {_STATUS}


async def test_the_first_call_needs_no_further_status(sent):
    async with fake(3) as cluster, holdfast.connect(cluster.endpoints) as bus:
        sent.clear()
        await bus.topic("t")
        assert [path for _, path in sent] == ["/holdfast.v1.Topics/GetTopic"]

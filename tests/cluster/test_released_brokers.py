"""Today's clients work with brokers of release 0.3, and say so where those lack a feature."""

import pytest

import holdfast
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.client.publishing.reservations import Reservations
from holdfast.common.reservations import LARGE_BYTES
from holdfast.errors import FailedPreconditionError

pytestmark = [
    pytest.mark.slow,
    pytest.mark.not_with_secure("starts released brokers"),
    pytest.mark.usefixtures("released_tree"),
]


async def test_old_features_work_and_new_ones_are_refused(tmp_path):
    cluster = LocalCluster(tmp_path, size=1)
    cluster.brokers["n1"].release = released.source(released.THIRD_LEVEL)
    with cluster:
        async with holdfast.connect(cluster.endpoints) as bus:
            await bus.create_topic("t", priority="critical")  # This waits for level 3.
            await bus.create_topic("copies")
            await bus.publish_many("t", [b"a", b"b"])

            with pytest.raises(FailedPreconditionError, match="older release"):
                await bus.publish_later("t", b"later", delay=1)
            with pytest.raises(FailedPreconditionError, match="older release"):
                await bus.set_route("r", "t", to="copies")
            with pytest.raises(FailedPreconditionError, match="older release"):
                await bus.start_replay("fix", "g", start="earliest")
            filtered = holdfast.GroupDefinition(topics=["t"], where='key == "x"')
            with pytest.raises(FailedPreconditionError, match="filters of groups need feature level 4"):
                await bus.put_group("filtered", filtered)
            with pytest.raises(FailedPreconditionError, match="filters of groups need feature level 4"):
                await anext(aiter(bus.join("filtered", filtered)))
            assert await bus.groups() == []

            assert [record.value async for record in bus.replay("t")] == [b"a", b"b"]
            async with bus.join("g", topics="t") as member:
                records = aiter(member)
                for value in (b"a", b"b"):
                    record = await anext(records)
                    assert record.value == value
                    member.ack(record)
            assert [lag.floor for lag in await bus.lag(linearizable=True)] == [2]


async def test_a_client_that_reserves_capacity_publishes_each_record_once(tmp_path, monkeypatch):
    """During an upgrade, a new leader asks for reservations, and then an old one takes over."""
    producers, create = [], Reservations.__init__
    monkeypatch.setattr(Reservations, "__init__", lambda self: producers.append(self) or create(self))
    cluster = LocalCluster(tmp_path, size=1)
    cluster.brokers["n1"].release = released.source(released.THIRD_LEVEL)
    values = [bytes([number]) * LARGE_BYTES for number in range(6)]
    with cluster:
        async with holdfast.connect(cluster.endpoints) as bus:
            await bus.create_topic("t", partitions=1)
            await bus.publish("t", values[0])
            (reservations,) = producers
            reservations.wanted = True
            acks = [await each for each in [bus.publish("t", value) for value in values[1:]]]
            assert [ack.offset for ack in acks] == [1, 2, 3, 4, 5]
            assert not reservations.wanted
            assert [record.value async for record in bus.replay("t")] == values

"""A row that a group needs is damaged on the leader."""

from __future__ import annotations

import asyncio

import pytest

from holdfast.client.model.groups import GroupDefinition
from holdfast.cluster.delivery.group.send.sending import Sending
from holdfast.cluster.delivery.log import tails
from holdfast.cluster.levels import LATEST
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Table
from tests.support.sim_stage import OPTIONS, Stage


async def by_stream(bus):
    async with bus.join("g") as member:
        return await member.take(1)


async def by_call(bus):
    return [received.record for received in await bus.receive("g", wait=5)]


@pytest.mark.parametrize("take", [by_stream, by_call])
def test_the_leader_stops_and_another_broker_serves_the_group(take):
    stage = Stage(level=LATEST)
    process = stage.program()
    damaged = stage.sim.leader()

    async def story():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("t", partitions=1)
            await bus.create_group("g", GroupDefinition(topics=["t"], ordering="none"))
            await bus.publish("t", b"a")
            assert damaged.store.damage(Table.GROUPS, b"g", 1)
            return [record.value for record in await take(bus)]

    try:
        assert stage.run(story(), process) == [b"a"]
        assert isinstance(damaged.failure, DamagedRowError)
    finally:
        stage.front.close()


@pytest.mark.parametrize(
    ("take", "way"), [(by_stream, "fast_path"), (by_stream, "search"), (by_call, "search")]
)
def test_a_leader_that_cannot_read_a_partition_stops_and_its_consumer_goes_on(take, way, monkeypatch):
    stage = Stage(level=LATEST)
    process = stage.program()
    damaged = stage.sim.leader()

    def fetch_at_damage(*_, **__):
        # The damage comes only now, because it would otherwise stop the leader when it applies the publish.
        (key,) = damaged.store.keys(Table.PARTITIONS)
        damaged.store.commit()
        assert damaged.store.damage(Table.PARTITIONS, key, 1)
        with damaged.store.read() as reader:
            reader.get(Table.PARTITIONS, key)

    async def story():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("t", partitions=1)
            await bus.create_group("g", GroupDefinition(topics=["t"], ordering="none"))
            waiting = asyncio.create_task(take(bus))
            await asyncio.sleep(1)
            live = stage.front.processes[damaged.node_id].services.node.groups.current.live
            if way == "fast_path":  # The fast path meets the damage first, and must leave it to the search.
                monkeypatch.setattr(tails, "read_slice", fetch_at_damage)
            else:
                monkeypatch.setattr(Sending, "can_take_fast_path", False)
                monkeypatch.setattr(live, "fetch", fetch_at_damage)
            await bus.publish("t", b"a")
            return [record.value for record in await waiting]

    try:
        assert stage.run(story(), process) == [b"a"]
        assert isinstance(damaged.failure, DamagedRowError)
    finally:
        stage.front.close()


@pytest.mark.parametrize("take", [by_stream, by_call])
def test_a_waiting_consumer_goes_on_at_another_broker_if_a_damaged_row_ends_its_group(take):
    stage = Stage(level=LATEST)
    process = stage.program()
    damaged = stage.sim.leader()

    async def story():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("t", partitions=1)
            await bus.create_group("g", GroupDefinition(topics=["t"], ordering="none"))
            waiting = asyncio.create_task(take(bus))
            await asyncio.sleep(1)
            damaged.store.commit()
            assert damaged.store.damage(Table.GROUPS, b"g", 1)
            live = stage.front.processes[damaged.node_id].services.node.groups.current.live
            live.groups["g"].changed(0, damaged.clock.monotonic())
            await bus.publish("t", b"a")
            return [record.value for record in await waiting]

    try:
        assert stage.run(story(), process) == [b"a"]
        assert stage.front.loops.errors == []
    finally:
        stage.front.close()


def test_a_leader_stops_if_a_topic_change_makes_it_read_a_damaged_topic_of_a_group():
    stage = Stage(level=LATEST)
    process = stage.program()
    damaged = stage.sim.leader()

    async def story():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("t", partitions=1)
            await bus.publish("t", b"a")
            async with bus.join("g", GroupDefinition(topics=["t"], ordering="none")) as member:
                (first,) = await member.take(1)
                first.ack()
                await asyncio.sleep(3)
                assert damaged.store.damage(Table.TOPICS, b"nt", 1)
                groups = stage.front.processes[damaged.node_id].services.node.groups
                groups.current.live.topics_changed(0)
                await asyncio.sleep(0.1)
                assert isinstance(damaged.failure, DamagedRowError)
                await bus.publish("t", b"b")
                return [record.value for record in await member.take(1)]

    try:
        assert stage.run(story(), process) == [b"b"]
        assert stage.front.loops.errors == []
    finally:
        stage.front.close()


def test_the_only_broker_logs_a_damaged_topic_of_a_group_and_keeps_running(caplog):
    stage = Stage(nodes=1, level=LATEST)
    process = stage.program()
    broker = stage.sim.leader()

    async def story():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("t", partitions=1)
            await bus.publish("t", b"a")
            async with bus.join("g", GroupDefinition(topics=["t"], ordering="none")) as member:
                await member.take(1)
                assert broker.store.damage(Table.TOPICS, b"nt", 1)
                stage.front.processes[broker.node_id].services.node.groups.current.live.topics_changed(0)
                await asyncio.sleep(0.1)
                assert "damage found" in caplog.text

    try:
        stage.run(story(), process)
        assert broker.failure is None
        assert stage.front.loops.errors == []
    finally:
        stage.front.close()

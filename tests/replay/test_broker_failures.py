"""Replays and tables through failures of brokers, and in zones; in virtual time."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from unittest.mock import Mock

import pytest

from holdfast.chaos.sim.scenarios.restores import Restores
from holdfast.client.tables import follower
from holdfast.client.transport import near_broker
from holdfast.errors import InvalidArgumentError, UnavailableError, UnknownTopicError
from holdfast.rpc.services.consume.merged_reading import MergedReading
from tests.support.sim_zones import ZonedBrokers


@pytest.fixture
def scene(monkeypatch):
    return ZonedBrokers(monkeypatch)


async def count(bus, topic):
    return len([record async for record in bus.replay(topic)])


def test_replays_use_the_near_broker_while_it_is_current(scene, monkeypatch):
    metrics = Mock()
    monkeypatch.setattr(near_broker, "client_metrics", lambda: metrics)

    async def program(bus, writer):
        await writer.publish("t", b"1")
        assert [await count(bus, topic) for topic in ("t", ["t"], "t")] == [1] * 3
        assert {each.zone for each in (await bus.statuses()).values()} == set(scene.sim.ids)
        assert Counter(scene.asked) == {scene.near: 3}
        scene.cut_off_near()
        await writer.publish("t", b"2")
        assert await count(bus, "t") == 2
        assert scene.asked[-1] != scene.near
        assert await count(writer, "t") == 2
        metrics.near_broker_missed.assert_called_once_with(scene.near)

    scene.play(program)


def test_a_table_leaves_a_near_broker_that_is_cut_off_and_returns_to_it(scene):
    async def program(bus, writer):
        async with bus.table("t") as table:
            assert scene.asked == [scene.near]
            scene.cut_off_near()
            await writer.publish("t", b"1", key="k")
            await asyncio.sleep(10)
            assert table == {"k": b"1"}
            scene.sim.network.heal_all()
            await asyncio.sleep(25)
            assert scene.asked[-1] == scene.near
            assert table.silence < 7

    scene.play(program)


def test_a_table_outlasts_an_outage_that_is_longer_than_its_timeout(scene, caplog):
    async def program(bus, writer):
        async with bus.table("t", timeout=3) as table:
            await table.put("old", b"1")
            changes = table.changes()
            scene.sim.network.partition(["n1"], ["n2"], ["n3"])
            await asyncio.sleep(15)
            assert (table["old"], table.silence > 14) == (b"1", True)
            scene.sim.network.heal_all()
            await writer.publish("t", b"2", key="new")
            assert await anext(changes) == ("new", b"2")
        assert "is out of date, and keeps retrying" in caplog.text
        assert "is reloading" not in caplog.text

    scene.play(program)


@pytest.mark.parametrize("records", [1, 20])
def test_a_table_loads_anew_when_its_topic_was_replaced_meanwhile(scene, records):
    async def program(bus, writer):
        await writer.publish_many("t", [b"1"] * 3, ["old"] * 3)
        async with bus.table("t") as table:
            changes = table.changes()
            scene.cut_off_near()
            await writer.delete_topic("t")
            await writer.create_topic("t", partitions=2)
            await writer.publish_many("t", [b"2"] * records * 6, list("abcdef") * records)
            assert await anext(changes) == ("old", None)
            assert sorted(table) == list("abcdef")

    scene.play(program)


def test_a_table_whose_topic_is_deleted_says_so(scene):
    async def program(bus, writer):
        async with bus.table("t") as table:
            changes = table.changes()
            await writer.delete_topic("t")
            with pytest.raises(UnknownTopicError):
                await anext(changes)
            with pytest.raises(UnknownTopicError):
                table.get("k")

    scene.play(program)


def test_a_quiet_replay_survives_its_broker_after_its_timeout(scene):
    async def program(bus, writer):
        following = bus.replay("t", follow=True, timeout=2)
        record = asyncio.ensure_future(anext(following))
        await asyncio.sleep(3)
        scene.sim.world.at(scene.sim.world.now, lambda: scene.sim.crash(scene.near))
        await writer.publish("t", b"1")
        assert (await record).value == b"1"
        await following.aclose()

    scene.play(program)


def test_a_merged_replay_goes_on_at_another_broker_without_gap_or_repeat(scene, monkeypatch):
    next_message = MergedReading.next_message

    def breaks_often(reading, reader, max_bytes, rows):
        if next(messages) % 4 == 3:
            raise UnavailableError("the broker is stopping")
        return next_message(reading, reader, 100, rows)

    messages = itertools.count()
    monkeypatch.setattr(MergedReading, "next_message", breaks_often)

    async def program(bus, writer):
        await writer.create_topic("u")
        for number in range(40):
            await writer.publish("tu"[number % 3 % 2], b"%d" % number)
        seen = []
        async for record in bus.replay(["t", "u"], payload=int):
            seen.append(record.payload)
            await writer.publish("t", b"-1")
        assert seen == list(range(40))
        assert len(set(scene.asked)) > 1

    scene.play(program)


@pytest.mark.parametrize("lost", ["its broker", "the leader"])
def test_a_merged_replay_follows_through_a_crash(scene, lost):
    (leader,) = set(scene.sim.ids) - {scene.near, scene.other}
    victim = leader if lost == "the leader" else scene.near

    async def program(bus, writer):
        following = bus.replay("t*", follow=True, payload=int)

        async def read():
            return [await anext(following) for _ in range(30)]

        reading = asyncio.create_task(read())
        for number in range(30):
            if number == 10:
                scene.sim.world.at(scene.sim.world.now, lambda: scene.sim.crash(victim))
                await writer.create_topic("t2")
            await writer.publish("t2" if number >= 10 and number % 2 else "t", b"%d" % number)
        records = await reading
        await following.aclose()
        assert [each.payload for each in records] == list(range(30))
        assert [each async for each in writer.replay("t*", resume=records[4].bookmark)] == records[5:]

    scene.play(program)


def test_after_a_restore_a_table_loads_anew_and_a_cut_is_refused(scene, monkeypatch):
    sim, metrics = scene.sim, Mock()
    monkeypatch.setattr(follower, "client_metrics", lambda: metrics)
    scenario = Mock(cluster=sim)

    def restore(backup):
        for node_id in sim.ids:
            sim.crash(node_id)
        Restores.restore(scenario, scene.near, backup)
        scene.front.started(sim.nodes[scene.near])

    async def program(bus, writer):
        async with bus.table("t") as table:
            await table.put("kept", b"1")
            cut, backup = await bus.cut(), Restores.back_up(scenario, scene.near)
            await table.put("lost", b"2")
            changes = table.changes()
            sim.world.at(sim.world.now, lambda: restore(backup))
            assert await anext(changes) == ("lost", None)
            assert table == {"kept": b"1"}
        metrics.table_reloaded.assert_called_with("t")
        with pytest.raises(InvalidArgumentError, match="before a restore"):
            await anext(bus.replay(["t"], start=cut))

    scene.play(program)


def test_a_table_that_was_cut_off_for_longer_than_tombstones_stay_forgets_the_key(scene):
    async def program(bus, writer):
        await writer.create_topic("c", compact_after_ms=1_000, tombstone_ttl_ms=1_000)
        async with bus.table("c") as table:
            await table.put("lamp", b"1")
            changes = table.changes()
            scene.freeze_near()
            await writer.publish("c", b"", key="lamp")
            for _ in range(2):
                await asyncio.sleep(1.1)
                await writer.compact_topic("c")
            assert (await count(writer, "c"), "lamp" in table) == (0, True)
            assert await anext(changes) == ("lamp", None)

    scene.play(program)

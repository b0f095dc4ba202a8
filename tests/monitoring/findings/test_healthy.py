"""A list of healthy situations, each of which raises no alert and no finding."""

import asyncio
import sqlite3
from functools import partial

import pytest

from holdfast import GroupDefinition, RetryLater
from holdfast.operations.checkup import check_up
from holdfast.outbox import Relay, SqliteOutbox
from holdfast.storage.lmdb_store import LmdbStore
from tests.support.brokers import until_all_vote
from tests.support.prometheus import needs_promtool
from tests.support.waiting import eventually

from .rows_readers import succeed
from .scene import Scene


async def stay_healthy(scene, minutes):
    """Let time pass, and ask `doctor` every minute."""
    for _ in range(minutes):
        await scene.watch(1)
        assert (await check_up(scene.bus, limit=50, whole=True, timeout=30)).findings == []


async def lag(scene):
    return sum(each.records for each in await scene.bus.lag("billing", linearizable=True))


async def a_long_job(scene):
    bus, done, calls = await scene.begin(), asyncio.Event(), []

    async def report(order: bytes) -> None:
        calls.append(order)
        await done.wait()

    await scene.work(report, timeout=900)
    scene.callback(done.set)
    await bus.publish("orders", b"1")
    await stay_healthy(scene, 12)
    assert (calls, await lag(scene)) == ([b"1"], 1)


async def a_planned_retry(scene):
    bus = await scene.begin()

    async def call_back(order: bytes) -> None:
        raise RetryLater(600)

    await scene.work(call_back, ordering="key")
    await bus.publish_many("orders", [b"1", b"2"], ["ada", "ada"])
    await stay_healthy(scene, 9)
    assert await lag(scene) == 2


async def a_steady_flow_of_planned_retries(scene):
    bus, seen = await scene.begin(), set()

    async def call_back(order: bytes) -> None:
        if order not in seen:
            seen.add(order)
            raise RetryLater(120)

    await scene.work(call_back, ordering="none")
    scene.meanwhile = lambda: bus.publish("orders", str(len(scene.scrapes)).encode())
    await stay_healthy(scene, 12)
    assert len(seen) > 40


async def a_paused_group(scene):
    bus = await scene.begin()
    await bus.create_group("billing", GroupDefinition(topics=["orders"]))
    member = await scene.enter_async_context(bus.join("billing"))
    member.pause()
    await eventually(lambda: bus.diagnose_group("billing"), lambda it: it.paused_members)
    await bus.publish("orders", b"1")
    await stay_healthy(scene, 9)
    assert await lag(scene) == 1


async def a_rate_limit(scene):
    bus = await scene.begin()
    await scene.work(succeed, ordering="key", rate_limit="2/m")
    await bus.publish_many("orders", [b"1"] * 100, list(map(str, range(100))))
    await stay_healthy(scene, 9)
    assert 50 < await lag(scene) < 100


async def a_new_group_that_catches_up_from_the_oldest_record(scene):
    bus = await scene.begin()
    await bus.change_topic("orders", retention_ms=3_600_000)
    for _ in range(55):
        await bus.publish("orders", b"1")
        scene.skip(60)
    await scene.work(succeed, ordering="none", rate_limit="2/m")
    await stay_healthy(scene, 6)
    assert await lag(scene) > 35


async def an_idle_night(scene):
    bus, outbox = await scene.begin(), SqliteOutbox()

    def connect():
        return sqlite3.connect(scene.folder / "shop.db", check_same_thread=False)

    outbox.create(database := connect())
    database.close()
    relay = asyncio.create_task(Relay(bus, outbox, connect=connect).run())
    scene.push_async_callback(asyncio.wait, [relay])
    scene.callback(relay.cancel)
    await scene.work(succeed)
    await bus.publish("orders", b"1")
    await bus.backup(scene.folder / "backups")
    for _ in range(8):
        await scene.watch(59)
        await stay_healthy(scene, 1)
    assert any("outbox_unread" in name for name in scene.scrapes[-1])


async def a_relay_that_is_upgraded_and_rolled_back(scene):
    bus = await scene.begin()
    for database, minutes in (("", 1), ("shop", 7), ("", 7)):
        scene.meanwhile = partial(bus.report_outbox, "outbox", "", 0, database=database)
        await stay_healthy(scene, minutes)


async def a_client_that_the_brokers_have_forgotten(scene):
    """Each of many clients is refused once, and then numbers its records afresh."""
    bus = await scene.begin(maintenance={"interval_ms": 100, "producer_idle_ms": 60_000})
    clients = [await scene.connect() for _ in range(35)]
    for _ in range(2):
        await asyncio.gather(*(client.publish("orders", b"1") for client in clients))
        await stay_healthy(scene, 3)
    assert any("SEQUENCE_GAP" in name for name in scene.scrapes[-1])
    assert (await bus.topic("orders")).partition_info[0].end_offset == 70


async def a_rolling_restart_of_workers(scene):
    """For 45 seconds of each restart, the group has no worker at all."""
    bus = await scene.begin()
    scene.meanwhile = lambda: bus.publish("orders", b"1")
    stop = await scene.work(succeed)
    for _ in range(3):
        await stay_healthy(scene, 1)
        await stop()
        await scene.watch(0.75)
        stop = await scene.work(succeed)
    await stay_healthy(scene, 2)


async def a_rolling_restart_of_brokers(scene):
    """Each broker leads when it stops, and no scrape finds all of them. `doctor` is asked at the end."""
    bus = await scene.begin(3)
    await scene.work(succeed)
    scene.meanwhile = lambda: bus.publish("orders", b"1")
    await scene.watch(2)
    for node_id in sorted(scene.brokers, key=(await bus.status()).leader_id.__ne__):
        if (await bus.status()).leader_id != node_id:
            await bus.transfer_leadership(node_id)
        await scene.stop(node_id)
        await scene.watch(0.5)
        scene.undiscovered = {node_id}
        await scene.watch(0.5)
        await scene.start(node_id)
        await until_all_vote(list(scene.brokers.values()))
        await scene.until_all_answer()
        scene.undiscovered = set()
    await stay_healthy(scene, 3)


SITUATIONS = [
    a_long_job,
    a_planned_retry,
    a_steady_flow_of_planned_retries,
    a_paused_group,
    a_rate_limit,
    a_new_group_that_catches_up_from_the_oldest_record,
    an_idle_night,
    a_relay_that_is_upgraded_and_rolled_back,
    a_client_that_the_brokers_have_forgotten,
    a_rolling_restart_of_workers,
    a_rolling_restart_of_brokers,
]


@needs_promtool
@pytest.mark.timeout(900)
@pytest.mark.release(
    but=[
        "a_planned_retry",
        "a_relay_that_is_upgraded_and_rolled_back",
        "a_client_that_the_brokers_have_forgotten",
    ]
)
@pytest.mark.not_with_secure("has brokers of its own")
@pytest.mark.parametrize("situation", SITUATIONS, ids=lambda situation: situation.__name__)
async def test_a_healthy_situation_is_silent(situation, tmp_path, monkeypatch):
    async with Scene(tmp_path, monkeypatch, scraped=True) as scene:
        await situation(scene)
        assert await scene.firing() == {}


@pytest.mark.not_with_secure("has a broker of its own")
async def test_a_skip_of_the_clock_during_a_commit_is_no_finding(tmp_path, monkeypatch):
    async with Scene(tmp_path, monkeypatch) as scene:
        bus = await scene.begin()
        show, skips = LmdbStore.show, [0.5] * 3

        def skip_and_show(store):
            scene.skip(skips.pop() if skips else 0)
            show(store)

        monkeypatch.setattr(LmdbStore, "show", skip_and_show)
        while skips:
            await bus.publish("orders", b"1")
        await stay_healthy(scene, 1)

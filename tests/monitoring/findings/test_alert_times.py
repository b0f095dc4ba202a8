"""Alerts begin in time, outlast a restart of the brokers, and end with their cure."""

import asyncio

import pytest

from holdfast import GroupDefinition, Retry
from tests.docs.guide import blocks
from tests.support.prometheus import STEP_S, alert_rules, needs_promtool
from tests.support.waiting import eventually

from .rows_readers import fail, group, handle, succeed
from .scene import Scene

pytestmark = [needs_promtool, pytest.mark.not_with_secure("has brokers of its own")]


@pytest.fixture
async def scene(tmp_path, monkeypatch):
    async with Scene(tmp_path, monkeypatch, scraped=True) as scene:
        yield scene


def now(scene):
    return (len(scene.scrapes) - 1) * STEP_S


async def test_a_worker_that_dies_at_work_raises_its_alert_within_three_minutes(scene):
    bus = await scene.begin()
    await bus.create_group("billing", GroupDefinition(topics=["orders"]))
    member = (await scene.connect()).join("billing")
    records = aiter(member)
    for _ in range(4):
        await bus.publish("orders", b"1")
        await (await anext(records)).ack()
        await scene.watch(0.25)
    await bus.publish("orders", b"2")
    await anext(records)
    await member.link.stop()
    died = now(scene)
    await scene.watch(8)
    restarted = now(scene)
    await scene.work(succeed)
    await scene.watch(3)
    firing = await scene.firing()
    assert list(firing) == ["GroupWithoutMembers"]
    assert firing["GroupWithoutMembers"][0] - died <= 180
    assert 0 <= firing["GroupWithoutMembers"][-1] - restarted <= 30


@pytest.mark.release
@pytest.mark.timeout(600)
async def test_a_polled_group_is_silent_until_its_cron_job_stops(scene):
    (rule,) = blocks("operate/monitoring.md", "A group that is behind on purpose", "yaml")
    (own := scene.folder / "own.yml").write_text(rule)
    bus = await group(scene)
    await scene.watch(60)
    await handle(bus)
    stopped = now(scene)
    await bus.publish("orders", b"1")
    await scene.watch(125)
    firing = await scene.firing(own)
    assert list(firing) == ["GroupWithoutMembers"]
    assert firing["GroupWithoutMembers"][0] - stopped > 110 * 60


@pytest.mark.release
async def test_a_dead_relay_is_remembered_after_a_restart_of_the_broker(scene):
    bus = await scene.begin()
    await bus.report_outbox("outbox", "", 0)
    await scene.watch(0.5)
    await scene.start("n1")
    await scene.watch(6)
    cured = now(scene)
    await bus.report_outbox("outbox", "", 0)
    await scene.watch(0.5)
    assert (await scene.firing())["RelayMissing"][-1] == cured


@pytest.mark.release
async def test_a_stopped_backup_is_remembered_after_a_restart_of_the_broker(scene):
    bus = await scene.begin()
    await scene.back_up()
    scene.skip(26 * 3600 - 120)
    await scene.watch(0.5)
    await scene.start("n1")
    await scene.watch(3)
    cured = now(scene)
    await bus.backup(scene.folder / "backups")
    await scene.watch(0.5)
    times = (await scene.firing())["BackupStopped"]
    assert (times[0] > 60, times[-1]) == (True, cured)


@pytest.mark.release
async def test_a_backup_tells_each_broker_that_runs(scene):
    await scene.begin(3)
    await scene.stop(await scene.follower())
    bus = await scene.connect()
    await eventually(bus.cluster_health, lambda it: it.leader_id)
    await bus.backup(scene.folder / "backups")
    informed = {node for node, name, _, _ in (await bus.activity()).readings if name == "backup_stopped"}
    assert informed == set(scene.brokers)


@pytest.mark.release
async def test_a_leader_that_prometheus_has_lost_is_not_reported_as_an_outage(scene):
    bus = await scene.begin(3)
    scene.undiscovered.add((await eventually(bus.cluster_health, lambda it: it.leader_id)).leader_id)
    await scene.watch(4)
    assert list(await scene.firing()) == ["BrokerDown"]


@pytest.mark.release
async def test_the_advice_for_a_hung_call_names_its_worker(scene, capsys):
    bus = await group(scene)
    async with bus.join("billing", name="worker-7") as member:
        await anext(aiter(member))
        await scene.watch(9)
        assert list(await scene.firing()) == ["KeyStuck"]
        (rule,) = (each for each in alert_rules() if each["alert"] == "HoldfastKeyStuck")
        line = rule["annotations"]["description"].partition("run: ")[2]
        await scene.run(line.replace("{{ $labels.group }}", "billing"), status=3)
        assert "worker-7" in capsys.readouterr().out


@pytest.mark.release
async def test_a_short_outage_in_a_quiet_group_raises_no_alert_after_its_end(scene):
    bus = await group(scene, 4, ordering="key", retry=Retry(initial=10, maximum=10))
    for _ in range(4):
        await fail(bus)
        await scene.watch(0.25)
    await handle(bus)
    await scene.watch(7)
    assert await scene.firing() == {}


@pytest.mark.release(but=["KeyStuck"])
@pytest.mark.parametrize(
    ("alert", "records"), [("KeyStuck", 1), ("GroupStandsStill", 200)], ids=["KeyStuck", "GroupStandsStill"]
)
async def test_the_alert_about_a_hung_call_outlasts_an_election(scene, alert, records):
    bus, released = await scene.begin(), asyncio.Event()

    async def hang(order: bytes) -> None:
        await released.wait()

    await scene.work(hang, ordering="key")
    scene.callback(released.set)
    await bus.publish_many("orders", [b"1"] * records, list(map(str, range(records))))
    await scene.watch(9)
    elected = now(scene)
    await scene.start("n1")
    await eventually(lambda: bus.group("billing"), lambda it: it.members)
    await scene.watch(7)
    cured = now(scene)
    released.set()
    await eventually(lambda: bus.lag("billing"), lambda lags: not any(it.records for it in lags))
    await scene.watch(2)
    times = (await scene.firing())[alert]
    assert times == list(range(times[0], times[-1] + 1, STEP_S))
    assert times[0] < elected < cured <= times[-1] <= cured + 60

"""A healthy cluster at work gives `doctor` nothing to report."""

import pytest

import holdfast
from holdfast import GroupDefinition, Nack
from holdfast.operations.checkup import check_up
from holdfast.rpc.services.monitoring.activity import ActivityService
from holdfast.v1.methods import Cluster, Monitoring

from .rows_access import files, secure
from .rows_brokers import lag_for_a_minute, let_time_out, sample
from .rows_readers import fail, group, handle
from .scene import Scene

pytestmark = pytest.mark.not_with_secure("has certificates of its own")


@pytest.fixture
async def scene(tmp_path, monkeypatch):
    async with Scene(tmp_path, monkeypatch) as scene:
        yield scene


async def titles(bus, *kinds):
    found = (await check_up(bus, limit=50, whole=True, timeout=10)).findings
    return [each.title for each in found if each.kind in kinds]


@pytest.mark.parametrize("reader", ["member", "receive"])
async def test_a_few_failures_among_many_attempts_are_no_storm(scene, reader):
    bus = await scene.begin()
    await bus.create_group("billing", GroupDefinition(topics=["orders"], ordering="none"))
    await bus.publish_many("orders", [b"1"] * 200)
    if reader == "member":
        async with bus.join("billing") as member:
            async for record in member:
                await (record.nack() if record.offset < 10 else record.ack())
                if record.offset == 199:
                    break
    else:
        records = await bus.receive("billing", max_records=200, wait=30)
        await bus.settle([it.token for it in records[10:]], nacks=[Nack(it.token) for it in records[:10]])
    assert await titles(bus, "failed_attempts") == []


@pytest.mark.parametrize("cure", ["repair", "deletion"])
async def test_failed_attempts_are_reported_only_until_the_cure(scene, cure):
    bus = await group(scene, 12, ordering="key", retry=holdfast.Retry(initial=20, maximum=20))
    await fail(bus)
    scene.skip(60)
    await bus.summary()
    assert await titles(bus, "failed_attempts")
    await (handle(bus) if cure == "repair" else bus.delete_group("billing"))
    scene.skip(15)
    await bus.summary()
    assert await titles(bus, "failed_attempts") == []


async def test_the_callers_authority_may_lie_in_its_home_folder(scene, monkeypatch):
    (scene.folder / "own.crt").write_bytes((await secure(scene)).authority().cert)
    monkeypatch.setenv("HOME", str(scene.folder))
    assert await titles(await scene.connect(ca="~/own.crt"), "expiry", "unchecked") == []


async def test_a_saturated_follower_is_not_taken_for_the_leader(scene):
    bus = await scene.begin(3)
    lag_for_a_minute(scene, 0.04, await scene.follower())
    assert await titles(bus, "leader_saturated") == []


async def test_only_a_leader_that_lets_a_call_time_out_is_silent(scene):
    bus = await scene.begin(3)
    follower, leader = await scene.follower(), (await bus.status()).leader_id
    one_address = holdfast.connect(scene.brokers[follower].client_address, discover=False)
    assert await titles(await scene.enter_async_context(one_address), "leader_silent") == []
    let_time_out(scene, follower, Cluster.GetStatus, Monitoring.GetActivity)
    assert await titles(bus, "leader_silent", "broker_down") == [f"Broker {follower} does not answer"]
    let_time_out(scene, leader, Monitoring.GetActivity)
    assert await titles(bus, "leader_silent")


async def test_a_saturated_leader_names_only_groups_that_the_caller_may_see(scene):
    directory = await secure(scene)
    await scene.bus.allow("monitor", "consume", "group:mail")
    scene.brokers["n1"]._services[ActivityService].readings.busy_groups.deliveries.update(secret=9, mail=5)
    lag_for_a_minute(scene, 0.04)
    await sample(scene)
    monitor = await scene.connect(**files(directory.issue_client("monitor").folder))
    assert [group for _, name, group, _ in (await monitor.activity()).readings if name == "busy_group"] == [
        "mail"
    ]

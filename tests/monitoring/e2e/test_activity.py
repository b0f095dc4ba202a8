"""The last hour and the health of real brokers."""

from __future__ import annotations

import asyncio

import holdfast
from holdfast.rpc.services.monitoring import activity
from tests.support.brokers import single, three


async def test_the_activity_history_survives_a_leader_change(tmp_path, monkeypatch):
    monkeypatch.setattr(activity, "SAMPLE_SECONDS", 0.05)
    async with three(tmp_path) as (brokers, _):
        addresses = [broker.client_address for broker in brokers]
        async with asyncio.timeout(60), holdfast.connect(addresses) as bus:
            while not any(sample.commit_p99 for sample in (await bus.activity()).samples):
                await bus.publish("t", b"x")
            while (health := await bus.cluster_health()).may_fail != 1:
                await asyncio.sleep(0.05)
            before = await bus.activity()
            old = health.leader_id
            await next(broker for broker in brokers if broker.settings.node_id == old).stop()
            while (health := await bus.cluster_health()).leader_id in (None, old) or health.may_fail != 0:
                await asyncio.sleep(0.05)
            after = await bus.activity()
    assert [broker.node_id for broker in health.brokers if broker.role == "unreachable"] == [old]
    assert old in [each.leader_id for each in after.elections[:-1]]
    assert after.elections[-1].leader_id == health.leader_id
    assert after.samples[0].time <= before.samples[-1].time
    assert after.samples[0].data_bytes > 0


async def test_each_group_has_its_own_history(tmp_path):
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.publish_many("t", [b"x"] * 3)
        for name, start in (("behind", "earliest"), ("level", "latest")):
            await bus.create_group(name, holdfast.GroupDefinition(topics="t", start=start))
        await broker._services[activity.ActivityService].sample()
        lags = {
            name: [sample.lag for sample in (await bus.activity(group=name)).group_samples][-1:]
            for name in ("behind", "level", "unknown", "")
        }
    assert lags == {"behind": [3], "level": [0], "unknown": [], "": []}

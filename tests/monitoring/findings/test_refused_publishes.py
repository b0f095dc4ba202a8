"""The sources of refused publishes are bounded, follow the grants, and come from no stranger."""

import grpc
import pytest

from holdfast.rpc.services.monitoring import refused_publishes
from tests.support.brokers import Client

from .rows_access import connect_with, files, lose_grant, refuse, secure
from .scene import Scene

pytestmark = pytest.mark.not_with_secure("has certificates of its own")


async def refusals(bus):
    """Return the totals by reason, and the sources."""
    activity = await bus.activity()
    totals = {reason: count for _, name, reason, count in activity.readings if name == "refused_publishes"}
    return totals, sorted(activity.refused_publishes)


async def test_a_caller_without_credentials_raises_no_alert_and_writes_no_text(tmp_path, monkeypatch):
    async with Scene(tmp_path, monkeypatch, scraped=True) as scene:
        await secure(scene)
        await scene.bus.allow("anonymous", "publish", "public.*")
        raw = Client(scene.settings["n1"]["listen"])
        scene.push_async_callback(raw.close)

        async def publish(*topics):
            for topic in topics:
                with pytest.raises(grpc.aio.AioRpcError):
                    await raw.publish(b"1", topic)

        await publish("orders", "call-this-number", "no name", "")
        await refuse(await connect_with(scene), "orders", 2)
        scene.scrape()
        assert await refusals(scene.bus) == ({}, [])
        assert not [name for name, count in scene.scrapes[-1].items() if 'call="publish"' in name and count]
        await publish("public.call-this-number")
        assert await refusals(scene.bus) == ({"UNKNOWN_TOPIC": 1}, [])


async def test_names_follow_the_grants_and_are_bounded(tmp_path, monkeypatch):
    async with Scene(tmp_path, monkeypatch) as scene:
        directory = await secure(scene)
        monkeypatch.setattr(refused_publishes, "MAX_SOURCES", 2)
        scene.skip(60 - scene.clock.monotonic() % 60)
        await scene.bus.allow("team", "consume", "orders")
        team = await scene.connect(**files(directory.issue_client("team").folder))
        for topic in ("secret", "third"):
            await scene.bus.create_topic(topic, partitions=1)
        shop = await lose_grant(scene, directory, "orders", "secret", "third")
        for topic in ("orders", "secret", "third"):
            await refuse(shop, topic, 1)
        denied = "PERMISSION_DENIED"
        named = [(denied, "orders", "shop", 1), (denied, "secret", "shop", 1)]
        assert await refusals(scene.bus) == ({denied: 3}, named)
        assert await refusals(team) == ({denied: 3}, [(denied, "orders", "", 1)])

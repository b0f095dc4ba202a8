"""Quotas, set and used as people do."""

from __future__ import annotations

import asyncio

import holdfast as holdfast_client
from tests.support.shell import Holdfast


def test_commands(holdfast: Holdfast) -> None:
    holdfast("quota", "set", "billing", "--bytes", "10MiB", "--requests", "1000", "--streams", "5")
    holdfast("quota", "set", "*", "--topic", "logs", "--bytes", "1MiB")
    shown = holdfast("quota", "list").stdout
    assert "billing" in shown
    assert "10.0 MiB" in shown or "10 MiB" in shown
    assert "logs" in shown
    assert "auth disallow" in holdfast("quota", "set", "billing", "--requests", "0", status=2).stderr
    assert "--bytes" in holdfast("quota", "set", "billing", status=2).stderr
    assert (
        "for all topics"
        in holdfast("quota", "set", "x", "--topic", "logs", "--streams", "1", status=1).stderr
    )
    holdfast("quota", "remove", "billing")
    holdfast("quota", "remove", "*", "--topic", "logs")
    assert "no quotas" in holdfast("quota", "list").stderr


async def test_a_program_over_its_quota_is_slowed_down(endpoint: str) -> None:
    async with holdfast_client.connect(endpoint) as bus:
        for topic in ("bounded", "free"):
            await bus.create_topic(topic)
        me = (await bus.check_access()).identity
        await bus.set_quota(me, "bounded", requests_per_second=20)
        assert await bus.quotas() == [holdfast_client.Quota(me, "bounded", requests_per_second=20)]
        try:
            loop = asyncio.get_running_loop()
            began = loop.time()
            for number in range(60):
                await bus.publish("bounded", b"%d" % number)
            assert loop.time() - began > 1.5, "a second's worth comes at once, the rest as the quota allows"
            await bus.publish("free", b"")
            stored = [record.value async for record in bus.replay("bounded")]
            assert stored == [b"%d" % number for number in range(60)]
        finally:
            await bus.remove_quota(me, "bounded")
        assert await bus.quotas() == []

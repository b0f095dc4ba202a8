"""Brokers of the last release at a level below 11, with today's client, commands and console."""

import asyncio
import re

import pytest

import holdfast
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.errors import HoldfastError
from tests.support.console import serve
from tests.support.shell import command_line
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.not_with_secure("starts released brokers"),
    pytest.mark.usefixtures("released_tree"),
]


async def test_two_of_three_founders_get_no_call_until_the_level_is_raised(tmp_path):
    cluster = LocalCluster(tmp_path / "brokers")
    for broker in cluster.brokers.values():
        broker.release = released.source(released.LAST_RELEASE)
    run = command_line(",".join(cluster.endpoints[:2]), tmp_path)
    try:
        for node_id in ("n1", "n2"):
            cluster.brokers[node_id].start()
        async with holdfast.connect(cluster.endpoints, connect_timeout=60) as bus, asyncio.timeout(100):
            await eventually(bus.status, lambda status: status.level == 10 and status.leader_id)
            with pytest.raises(HoldfastError, match=r"at feature level 10.*holdfast cluster upgrade"):
                await bus.create_topic("refused", timeout=2.0)

            shown = await asyncio.to_thread(run, "cluster", "status", status=1)
            assert "may fail" not in shown.stdout
            doctor = await asyncio.to_thread(run, "doctor", status=1)
            async with serve(",".join(cluster.endpoints[:2]), timeout=2.0) as http:
                page = await http.get("/")
            assert page.status_code == 503
            for text in (shown.stderr, doctor.stdout, page.text):
                assert re.search(r"serves no clients.*n3 is away.*cluster upgrade --without", text, re.DOTALL)
            waited = await asyncio.to_thread(run, "cluster", "status", "--wait", "--timeout", "1s", status=1)
            assert "n1 waits for feature level 11" in waited.stderr
            await bus.transfer_leadership()

            await asyncio.to_thread(run, "cluster", "upgrade", "--without", "n3")
            await bus.create_topic("t", partitions=1)
            await bus.publish("t", b"x")
            assert [record.value async for record in bus.replay("t", linearizable=True)] == [b"x"]
            assert "refused" not in [topic.name for topic in await bus.topics()]
    finally:
        cluster.kill_all()

"""A record kills real workers, of this release and of the last one, and is the only dead letter."""

import os
import subprocess
import sys

import pytest

import holdfast
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster

WORKER = """
import asyncio, os, sys, holdfast

bus = holdfast.connect(sys.argv[1])
options = dict(ordering="key", retry=holdfast.Retry(attempts=1), dead_letter="dead")

@bus.subscriber("images", group="thumbs", **options)
async def shrink(n: int) -> None:
    if n == 30:
        await asyncio.sleep(0.3)
        os.kill(os.getpid(), 9)

@bus.subscriber("payments", group="billing", concurrency=2, **options)
async def pay(n: int) -> None:
    await asyncio.sleep(1)

async def main():
    async with bus:
        running = asyncio.create_task(bus.run())
        await asyncio.sleep(1)
        while not bus.ready or any(lag.records for lag in await bus.lag() if lag.group[0] != "_"):
            await asyncio.sleep(0.1)
        bus.stop()
        await running

asyncio.run(main())
"""


@pytest.mark.release(but=["checkout"])
@pytest.mark.not_with_secure("the worker is given no certificate")
@pytest.mark.parametrize("release", [None, released.LAST_RELEASE], ids=["checkout", "last"])
def test_only_the_killer_becomes_a_dead_letter(tmp_path, release):
    environment = os.environ | (released.environment(released.source(release)) if release else {})
    with LocalCluster(tmp_path, size=1) as cluster, holdfast.connect_sync(cluster.endpoints) as bus:
        for topic, count in (("images", 60), ("payments", 6)):
            bus.create_topic(topic, partitions=1)
            bus.publish_many(topic, range(count), [f"k{n}" for n in range(count)])
        command = [sys.executable, "-c", WORKER, *cluster.endpoints]
        crashes = 0
        while subprocess.run(command, env=environment, timeout=90, check=False).returncode:
            crashes += 1
            assert crashes <= 4
        assert [letter.value for letter in bus.dead_letters("dead")] == [b"30"]
        assert bus.group("thumbs").redeliveries["death"] >= 2

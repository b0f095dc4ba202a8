"""Released clients know nothing of the archive, and still read its records."""

import asyncio
import json
import os
import subprocess
import sys

import pytest

from holdfast.chaos import released

from .archived import archiving

PROGRAM = """
import asyncio, json, sys, holdfast

assert not hasattr(holdfast.Client, "set_archive"), "this is not a released client"

async def main():
    async with holdfast.connect(sys.argv[1]) as bus:
        replayed = [(each.partition, each.offset, each.value.decode()) async for each in bus.replay("t")]
        delivered = []
        async with bus.subscribe("t", group="g") as records:
            async for each in records:
                delivered.append((each.partition, each.offset, each.value.decode()))
                if len(delivered) == len(replayed):
                    break
    print(json.dumps([sorted(replayed), sorted(delivered)]))

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.not_with_secure("the released program is given no certificate")
@pytest.mark.parametrize("release", [released.FIRST_RELEASE, released.FOURTH_LEVEL])
async def test_a_released_client_replays_and_consumes_archived_records(tmp_path, release):
    async with archiving(tmp_path, partitions=2) as site:
        for _ in range(2):
            await site.publish()
        expected = [
            [partition, offset, value.decode()] for partition, offset, _, value in await site.records()
        ]
        await site.archive()
        site.node.chunks.max_bytes = 0  # The group must not find the replay's chunks in the cache.
        printed = await asyncio.to_thread(
            subprocess.check_output,
            [sys.executable, "-c", PROGRAM, site.broker.client_address],
            env=os.environ | released.environment(released.source(release)),
            timeout=60,
        )
    assert json.loads(printed) == [expected, expected]

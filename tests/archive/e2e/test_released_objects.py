"""The archived objects in a backup of release 0.5 are restored."""

import asyncio
import os
import subprocess
import sys

import pytest

from holdfast.chaos import released

from .kit import restored_records

RELEASED_BROKER = """
import asyncio, os, holdfast
from holdfast.rpc.broker import Broker
from holdfast.rpc.settings import make

async def main():
    async with Broker(make(listen="127.0.0.1:0", data_dir="data", maintenance={"interval_ms": 200})) as node:
        await node.wait_ready(60)
        async with holdfast.connect(node.client_address) as bus:
            await bus.set_archive(os.path.abspath("archive"))
            await bus.create_topic("t", partitions=1, archive_after_ms=1)
            for count in (1, 2):
                await bus.publish("t", b"x", "k")
                while (await bus.archive_status()).topics[0].records < count:
                    await asyncio.sleep(0.05)
                await bus.backup("backup")

asyncio.run(main())
"""


@pytest.mark.not_with_secure("the released program is given no certificate")
async def test_a_released_backup_of_objects_without_salts_is_restored(tmp_path):
    await asyncio.to_thread(
        subprocess.check_call,
        [sys.executable, "-c", RELEASED_BROKER],
        env=os.environ | released.environment(released.source(released.OF_LEVEL[5])),
        cwd=tmp_path,
        timeout=60,
    )
    assert await restored_records(tmp_path, "new") == [(0, 0, b"k", b"x"), (0, 1, b"k", b"x")]

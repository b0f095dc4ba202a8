"""Backups that earlier releases have taken can be pruned and restored."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

import holdfast
from holdfast import backup
from holdfast.chaos import released
from holdfast.chaos.ports import free_ports
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import make

#: This program runs a release's own broker and client.
PROGRAM = """
import asyncio, sys, holdfast

async def main(address, place):
    async with holdfast.connect(address, connect_timeout=120) as bus:
        await bus.create_topic("lasting", partitions=1)
        for number in range(3):
            await bus.create_topic("short", partitions=1)
            await bus.publish("lasting", b"%d" % number)
            await bus.publish("short", b"deleted")
            await bus.delete_topic("short")
            await bus.backup(place, full=number == 1)

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.release
@pytest.mark.not_with_secure("the released program is given no certificate")
@pytest.mark.usefixtures("released_tree")
@pytest.mark.parametrize("release", [commit for commit, level in released.LEVEL_OF.items() if level > 1])
async def test_a_released_backup_is_restored_before_and_after_a_pruning(tmp_path, release):
    environment = os.environ | released.environment(released.source(release))
    place, (port,) = tmp_path / "backup", free_ports(1, run=4)
    address = f"127.0.0.1:{port}"

    def python(*arguments):
        return subprocess.Popen([sys.executable, *map(str, arguments)], env=environment, cwd=tmp_path)

    with python(
        "-m", "holdfast.cli", "serve", "--data-dir", tmp_path / "live", "--listen", address
    ) as broker:
        try:
            assert python("-c", PROGRAM, address, place).wait() == 0
        finally:
            broker.kill()
    backup.restore(place, tmp_path / "before")
    assert backup.prune(place, keep=0).points == 1
    assert backup.verify(place).problems == ()
    backup.restore(place, tmp_path / "after")
    # After a rollback, the release must still read what this pruning has written.
    assert python("-m", "holdfast.cli", "restore", place, "--data-dir", tmp_path / "rolled-back").wait() == 0
    for name in ("before", "after", "rolled-back"):
        async with Broker(make(listen="127.0.0.1:0", data_dir=tmp_path / name)) as broker:
            await broker.wait_ready()
            async with holdfast.connect(broker.client_address) as bus:
                assert [record.value async for record in bus.replay("lasting")] == [b"0", b"1", b"2"]

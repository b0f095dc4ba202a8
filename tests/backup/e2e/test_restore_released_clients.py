"""Clients of release 0.3 know no history. Only the restored broker can keep them from skipping records."""

import os
import signal
import subprocess
import sys

import pytest

import holdfast
from holdfast import backup
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster

PROGRAM = """
import asyncio, sys, holdfast

async def read(who, records):
    try:
        async for record in records:
            if isinstance(record, holdfast.Record):
                print(who, record.value.decode(), flush=True)
    except holdfast.HoldfastError as error:
        print(who, "raised", type(error).__name__, "restored" in str(error), flush=True)

async def main():
    async with holdfast.connect(sys.argv[1]) as bus:
        await asyncio.gather(
            read("member", bus.join("defined", topics="t")),
            read("plain", bus.subscribe("t", group="plain", auto_ack=False)),
            read("replay", bus.replay("t", follow=True, timeout=600)),
        )
        print("published at", (await bus.publish("t", b"goes on")).offset, flush=True)

asyncio.run(main())
"""


@pytest.mark.release
@pytest.mark.not_with_secure("the released program is given no certificate")
@pytest.mark.usefixtures("released_tree")
def test_released_readers_end_with_an_error_and_publishers_go_on(tmp_path):
    environment = os.environ | released.environment(released.source(released.THIRD_LEVEL))
    with LocalCluster(tmp_path, size=1) as cluster:
        broker = cluster.brokers["n1"]
        with holdfast.connect_sync(broker.endpoint) as bus:
            bus.create_topic("t")
            bus.backup(tmp_path / "backup")
        broker.kill()
        # The readers see an earlier restore of the same backup, and a higher term than it began with.
        broker.env["HOLDFAST_DATA_DIR"] = str(tmp_path / "first")
        backup.restore(tmp_path / "backup", tmp_path / "first")
        cluster.start()
        broker.kill()
        cluster.start()
        with holdfast.connect_sync(broker.endpoint) as bus:
            bus.publish_many("t", [b"old-0", b"old-1", b"old-2"])
        command = [sys.executable, "-c", PROGRAM, broker.endpoint]
        with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as readers:
            try:
                assert all("old-" in readers.stdout.readline() for _ in range(9))
                readers.send_signal(signal.SIGSTOP)
                broker.kill()
                broker.env["HOLDFAST_DATA_DIR"] = str(tmp_path / "restored")
                backup.restore(tmp_path / "backup", tmp_path / "restored")
                cluster.start()
                with holdfast.connect_sync(broker.endpoint) as bus:
                    bus.publish_many("t", [b"new-0", b"new-1"])
                readers.send_signal(signal.SIGCONT)
                said = readers.communicate(timeout=40)[0]
            finally:
                readers.kill()
    assert sorted(said.splitlines()) == [
        "member raised FencedError True",
        "plain raised FencedError True",
        "published at 2",
        "replay raised OffsetOutOfRangeError True",
    ]

"""The soak's samples and its judge find the planted leak in a real broker, and none in a sound broker."""

import asyncio
import ctypes
import random
import tempfile
from pathlib import Path

import pytest

import holdfast
from holdfast.chaos.processes import LocalCluster
from holdfast.chaos.soak import copies, probe
from holdfast.chaos.soak.activity import connect
from holdfast.chaos.soak.applications import Visits
from holdfast.chaos.soak.broker import LEAK_VARIABLE
from holdfast.chaos.soak.run import BROKER_MODULE, probe_ports
from holdfast.chaos.soak.watch import Watch
from holdfast.storage.identity import open_existing
from holdfast.storage.port import Table
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.skipif(not hasattr(ctypes.CDLL(None), "mallinfo2"), reason="glibc counts the heap"),
    pytest.mark.not_with_secure("the soak's brokers have no certificates"),
]


@pytest.mark.parametrize(
    ("planted", "growing"),
    [({}, []), ({LEAK_VARIABLE: "true"}, ["n1 heap", "n1 blocks"])],
    ids=["sound", "leak"],
)
async def test_only_a_leak_makes_the_heap_grow(planted, growing, tmp_path):
    # The usual quota lets the broker keep its whole log, so a large cache of the log would grow, too.
    settings = {"HOLDFAST_TELEMETRY_ENABLED": "true"} | probe_ports() | planted
    value, watch = random.Random(0).randbytes(500_000), Watch()
    with LocalCluster(tmp_path, size=1, settings=settings, module=BROKER_MODULE) as cluster:
        async with holdfast.connect(cluster.endpoints) as bus:
            await bus.create_topic("t", partitions=1)
            for step in range(7):
                for _ in range(20):
                    await bus.publish("t", value)
                watch.note(step, "n1", await asyncio.to_thread(probe.sample, cluster, "n1"))
    trends = watch.trends()
    assert [name for name in ("n1 heap", "n1 blocks") if not trends[name].flat] == growing
    (_, first_mb), *_, (_, last_mb) = watch.heap_mb("n1")
    assert growing or last_mb - first_mb < 6, "a cache that fills in the warm-up could hide a leak"


async def test_the_undo_of_a_visit_expires_also_in_a_restore(tmp_path):
    backup = tmp_path / "backup"
    leftovers = (b"saved/", b"saved at/", b"saved flow/", b"saved last/", b"trash/", b"home/", b"reader/")

    async def restored_rows():
        await copies._holdfast("backup", backup, "--endpoint", cluster.endpoints[0])
        with tempfile.TemporaryDirectory(dir=tmp_path) as folder:
            await copies._holdfast("restore", backup, "--data-dir", folder)
            with open_existing(Path(folder)) as (store, _, _), store.read() as reader:
                return [key for key in reader.scan_keys(Table.CURSORS, b"") if key.startswith(leftovers)]

    settings = {"HOLDFAST_MAINTENANCE_INTERVAL_MS": "200"}
    with LocalCluster(tmp_path, size=1, settings=settings, module=BROKER_MODULE) as cluster:
        # Later restores begin at this backup, so they apply the expiry themselves.
        assert await restored_rows() == []
        async with connect(cluster.endpoints) as bus:
            visits = Visits(bus, lambda: connect(cluster.endpoints))
            await visits.prepare()
            await visits.attempt(pytest.fail)
        await eventually(restored_rows, lambda rows: not rows, timeout=30, interval=2)

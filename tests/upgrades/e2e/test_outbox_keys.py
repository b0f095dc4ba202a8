"""An outbox's rows are stored once, through an upgrade from release 1.1, a rollback and restores."""

import asyncio
import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

import holdfast
from holdfast import backup
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.outbox import SqliteOutbox
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.not_with_secure("starts released brokers"),
    pytest.mark.usefixtures("released_tree"),
]

#: This program runs the relay of a release until the outbox is empty.
RELAY = """
import asyncio, sqlite3, sys, holdfast
from holdfast.outbox import Relay, SqliteOutbox

async def main(endpoint, path):
    async with holdfast.connect(endpoint) as bus:
        relay = Relay(bus, SqliteOutbox(), lambda: sqlite3.connect(path))
        running = asyncio.create_task(relay.run())
        database = sqlite3.connect(path)
        while not running.done() and database.execute("SELECT 1 FROM holdfast_outbox").fetchall():
            await asyncio.sleep(0.05)
        relay.stop()
        await running

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.release
async def test_repeated_rows_are_stored_once_by_every_release_and_at_both_levels(tmp_path):
    old, outbox, values = released.source(released.TENTH_LEVEL), SqliteOutbox(), []
    cluster = LocalCluster(tmp_path / "cluster", size=1)
    broker = cluster.brokers["n1"]
    broker.release = old

    async def relay_all_rows_and_a_new_one(*, level, relay=None):
        """Publish a copy of the outbox, so that all its rows are repeated each time."""
        values.append(b"%d" % len(values))
        with closing(sqlite3.connect(tmp_path / "outbox.db")) as database, database:
            outbox.create(database)
            outbox.put(database, "t", values[-1])
        copy = shutil.copy(tmp_path / "outbox.db", tmp_path / "copy.db")
        await asyncio.to_thread(
            subprocess.run,
            [sys.executable, "-c", RELAY, broker.endpoint, copy],
            env=os.environ | (released.environment(relay) if relay else {}),
            check=True,
            timeout=90,
        )
        async with holdfast.connect(cluster.endpoints) as bus:
            assert [record.value async for record in bus.replay("t", linearizable=True)] == values
            assert (await bus.status()).level == level

    async def restart(release, restored_from=None):
        broker.kill()
        if restored_from is not None:
            shutil.rmtree(broker.data_dir)
            backup.restore(restored_from, broker.data_dir, cluster_id="local")
        broker.release = release
        await asyncio.to_thread(cluster.start)

    async def call(what):
        async with holdfast.connect(cluster.endpoints) as bus:
            await what(bus)

    with cluster:
        await call(lambda bus: eventually(bus.status, lambda status: status.level == 10))
        await call(lambda bus: bus.create_topic("t", partitions=1, idempotency_ttl="1h"))
        await relay_all_rows_and_a_new_one(level=10, relay=old)
        await restart(None)
        await relay_all_rows_and_a_new_one(level=10)
        await call(lambda bus: bus.backup(tmp_path / "level-10"))
        await restart(old)
        await relay_all_rows_and_a_new_one(level=10)

        await restart(None)
        await call(lambda bus: bus.upgrade_cluster())
        await relay_all_rows_and_a_new_one(level=11, relay=old)
        await call(lambda bus: bus.backup(tmp_path / "level-11"))
        await restart(None, restored_from=tmp_path / "level-11")
        await relay_all_rows_and_a_new_one(level=11)

        # The older backup has lost the later records together with their keys, so the relay stores them anew.
        await restart(None, restored_from=tmp_path / "level-10")
        await call(lambda bus: bus.upgrade_cluster())
        await relay_all_rows_and_a_new_one(level=11)

"""The rows of an outbox are stored once, also if release 1.1 has made their keys and stored them."""

import shutil
import sqlite3
from contextlib import closing

import pytest

import holdfast
from holdfast import backup
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.outbox import SqliteOutbox
from tests.support.upgrading import run_client, write_with

pytestmark = pytest.mark.not_with_secure("starts released brokers")

#: These statements run the relay of a release until the outbox is empty.
RELAY = """
import sqlite3
from holdfast.outbox import Relay, SqliteOutbox

relay = Relay(bus, SqliteOutbox(), lambda: sqlite3.connect("copy.db"))
running = asyncio.create_task(relay.run())
database = sqlite3.connect("copy.db")
while not running.done() and database.execute("SELECT 1 FROM holdfast_outbox").fetchall():
    await asyncio.sleep(0.05)
relay.stop()
await running
"""
FIRST_ROW = f"""
import shutil, sqlite3
from holdfast.outbox import SqliteOutbox

await bus.create_topic("t", partitions=1, idempotency_ttl="1h")
with sqlite3.connect("outbox.db") as database:
    SqliteOutbox().create(database)
    SqliteOutbox().put(database, "t", b"0")
database.close()
shutil.copy("outbox.db", "copy.db")
{RELAY}
await bus.backup("old-backup")
"""


@pytest.mark.release
def test_repeated_rows_are_stored_once_after_an_upgrade_and_after_restores(tmp_path, released_tree):
    cluster, outbox, values = LocalCluster(tmp_path, size=1), SqliteOutbox(), [b"0"]
    broker = cluster.brokers["n1"]
    write_with(released.OF_LEVEL[10], cluster, FIRST_ROW)

    def relay_all_rows_and_a_new_one(relay=None):
        """Publish a copy of the outbox, so that all its rows are repeated each time."""
        values.append(b"%d" % len(values))
        with closing(sqlite3.connect(tmp_path / "outbox.db")) as database, database:
            outbox.create(database)
            outbox.put(database, "t", values[-1])
        shutil.copy(tmp_path / "outbox.db", tmp_path / "copy.db")
        run_client(relay, cluster, RELAY)
        with holdfast.connect_sync(cluster.endpoints) as bus:
            assert [record.value for record in bus.replay("t", linearizable=True)] == values

    def restore(name):
        broker.kill()
        shutil.rmtree(broker.data_dir)
        backup.restore(tmp_path / name, broker.data_dir, cluster_id="local")
        cluster.start()

    with cluster:
        relay_all_rows_and_a_new_one()
        with holdfast.connect_sync(cluster.endpoints) as bus:
            bus.upgrade_cluster()
            relay_all_rows_and_a_new_one(released_tree)
            bus.backup(tmp_path / "new-backup")
        restore("new-backup")
        relay_all_rows_and_a_new_one()
        # The older backup lacks the later records together with their keys, so the relay stores them anew.
        restore("old-backup")
        relay_all_rows_and_a_new_one()

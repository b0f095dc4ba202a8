"""Upgrades the brokers of the last release one by one, while they archive, erase and feed a standby."""

import pytest

import holdfast
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.cli.commands.recover import recover
from holdfast.cluster.levels import LATEST
from holdfast.operations.archive import of_archive
from tests.support.archiving_broker import KEY, SECRET, files, holds_key
from tests.support.upgrading import restart, wait_level
from tests.support.waiting import eventually_sync

pytestmark = pytest.mark.not_with_secure("starts brokers with settings of its own")


def values_at(broker):
    with holdfast.connect_sync(broker.client_address, discover=False) as bus:
        return sorted(each.value for each in bus.replay("t", linearizable=True))


@pytest.mark.release
@pytest.mark.timeout(240)
def test_a_cluster_with_an_archive_and_a_standby_is_upgraded(tmp_path, released_tree):
    old, folder, kept = released_tree, tmp_path / "archive", []
    level = released.LEVEL_OF[released.LAST_RELEASE]
    soon = {"HOLDFAST_MAINTENANCE_INTERVAL_MS": "200", "HOLDFAST_UPGRADE_WAIT_MS": "200"}
    cluster = LocalCluster(tmp_path, settings={"HOLDFAST_SITE": "east", **soon})
    for broker in cluster.brokers.values():
        broker.release = old

    def archive(values, keys):
        wanted = bus.archive_status().topics[0].records + len(values)
        bus.publish_many("t", values, keys)
        eventually_sync(bus.archive_status, lambda status: status.topics[0].records == wanted)

    def work_under(leader):
        """Let a leader erase from the object of the leader before it, and upload one for the next."""
        bus.transfer_leadership(leader)
        assert holds_key(folder)
        assert bus.erase("t", KEY).records == 1
        assert not holds_key(folder)
        kept.extend(values := [b"%03d" % (len(kept) + number) for number in range(8)])
        archive([*values, SECRET], [*values, KEY])

    with cluster, holdfast.connect_sync(cluster.endpoints) as bus:
        wait_level(cluster, level)
        standby = cluster.start_waiting(site="west", settings=released.environment(old))
        bus.add_broker("n4", client=standby.client_address, peer=standby.peer_address)
        cluster.admit("n4")
        bus.set_archive(folder)
        bus.create_topic("t", partitions=4, archive_after_ms=1)
        kept.append(b"000")
        archive(kept, kept)
        untouched = files(folder)
        archive([SECRET], [KEY])

        restart(cluster, "n1", None)
        work_under("n1")
        restart(cluster, "n1", old)
        work_under("n1")
        for node_id in "n2", "n3", "n1":
            restart(cluster, node_id, None)
        work_under("n2")
        assert cluster.status("n2").level == level, "the standby holds the level back"
        assert values_at(standby) == sorted([*kept, SECRET])

        del standby.env["PYTHONPATH"]
        restart(cluster, "n4", None)
        wait_level(cluster, LATEST)
        work_under("n3")
        assert bus.verify_archive().ok
        assert not bus.unknown_archive_objects()
        eventually_sync(lambda: list(of_archive(bus.archive_status())), [].__eq__)
        index = cluster.status("n3").commit_index
        assert len({cluster.digest(node_id, index) for node_id in cluster.brokers}) == 1

        for broker in cluster.brokers.values():
            broker.kill()
        recover(standby.data_dir, promote=True, yes=True)
        standby.start()
        cluster.wait_serving("n4")
        assert values_at(standby) == sorted([*kept, SECRET])
    assert untouched.items() < files(folder).items()

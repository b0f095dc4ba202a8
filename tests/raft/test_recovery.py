"""One data directory goes on alone."""

from __future__ import annotations

from dataclasses import replace

import pytest

from holdfast.cluster.configuration import Member
from holdfast.cluster.recovery import examine, recover
from holdfast.errors import StorageError
from holdfast.storage.memory_store import MemoryStore

from .members_kit import NEWEST, add, born, configuration, votes


def test_a_survivor_leads_a_cluster_of_one_and_refuses_the_others() -> None:
    cluster = born(3)
    for number in range(5):
        assert cluster.publish(b"%d" % number).ok
    cluster.settle()
    old = configuration(cluster.nodes["n1"])
    for node_id in cluster.ids:
        cluster.crash(node_id)
    store = cluster.nodes["n2"].store
    store.power = "on"
    with store.read() as reader:
        found = examine(reader, "n2")
    assert found.members == ("n1", "n2", "n3")
    assert not found.learner
    assert found.last_index >= found.committed_index > 5
    recover(store.writer(), Member("n2", directory=b"d" * 16), b"h" * 16)
    store.commit()

    cluster.start("n2")
    assert cluster.run_until(lambda: cluster.leader() is not None)
    assert cluster.publish(b"after").ok
    assert len(cluster.nodes["n2"].values()) == 6
    new = configuration(cluster.nodes["n2"])
    assert (new.voters, new.history) == ({"n2"}, b"h" * 16)
    assert new.history != old.history

    cluster.start("n1")
    cluster.run_for(3.0)
    assert configuration(cluster.nodes["n2"]).voters == {"n2"}
    assert cluster.nodes["n2"].engine is not None
    assert not any(peer.connected for peer in cluster.nodes["n2"].engine.status().peers)


def test_a_directory_without_data_is_no_survivor() -> None:
    with pytest.raises(StorageError, match="nothing to recover"):
        recover(MemoryStore().writer(), Member("n1", directory=b"d" * 16), b"h" * 16)


def test_a_node_of_the_first_level_can_go_on_too() -> None:
    from holdfast.chaos.sim.cluster import SimCluster

    cluster = SimCluster(3)
    cluster.elect()
    assert cluster.publish(b"1").ok
    cluster.settle()
    for node_id in cluster.ids:
        cluster.crash(node_id)
    store = cluster.nodes["n3"].store
    store.power = "on"
    recover(store.writer(), Member("n3", directory=b"d" * 16), b"h" * 16)
    store.commit()
    cluster.settings = NEWEST
    cluster.start("n3")
    assert cluster.run_until(lambda: cluster.leader() is not None)
    assert cluster.publish(b"2").ok
    assert votes(cluster, "n3")


@pytest.mark.parametrize("reconnects", [False, True])
def test_a_new_broker_replays_a_recovered_log_without_taking_its_old_id(reconnects: bool) -> None:
    cluster = born(3, spares=1, settings=replace(NEWEST, message_entries=1, window_messages=1))
    for number in range(20):
        assert cluster.publish(b"%d" % number).ok
    cluster.settle()
    for node_id in cluster.founders:
        cluster.crash(node_id)
    store = cluster.nodes["n1"].store
    store.power = "on"
    recover(store.writer(), Member("n1", directory=b"d" * 16), b"h" * 16)
    store.commit()
    cluster.start("n1")
    add(cluster, "n4")
    new = cluster.nodes["n4"].engine
    assert new is not None
    assert cluster.run_until(lambda: new.status().applied_index > 5)
    assert new.status().history == b""
    if reconnects:
        cluster.network.reconnect("n1", "n4")
    cluster.settle()
    assert new.status().history == b"h" * 16

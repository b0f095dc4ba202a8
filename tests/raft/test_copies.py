"""A copy of a disk takes nobody's place, and brokers that have really moved or restarted get theirs."""

import pytest

from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.scenarios.copies import members_at
from holdfast.cluster.levels import LATEST
from holdfast.cluster.ports import IN_USE
from holdfast.cluster.raft.settings import EngineSettings

IDS = ["n1", "n2", "n3"]
OTHER_PROCESS = 1 << 40


@pytest.fixture
def cluster():
    cluster = SimCluster(3, settings=EngineSettings(max_level=LATEST), start=False)
    for node_id in IDS:
        start(cluster, node_id, moved=[])
    cluster.elect()
    cluster.run_for(4)
    return cluster


def start(cluster, node_id, moved):
    cluster.nodes[node_id].named = members_at(IDS, moved, prefix="new-")
    return cluster.restart(node_id)


def followers(cluster):
    return [node.node_id for node in cluster.followers()]


def knock(cluster, at, hello):
    """Return the reason for which a broker refuses another process with this handshake, or None."""
    refusal = cluster.nodes[at].engine.core.greeting.refusal(hello, OTHER_PROCESS)
    return refusal and refusal.reason


def later_hello(cluster, node_id, address):
    hello = cluster.network.hello(node_id)
    hello.starts += 1
    hello.peer_address = address or hello.peer_address
    return hello


def reported(cluster, at):
    return cluster.nodes[at].engine.status().refused_copies


def dialled(cluster, node_id):
    return set(cluster.nodes[node_id].transport.peers.values())


def logged(cluster):
    return {member.peer for member in cluster.configuration.members}


@pytest.mark.parametrize("address", ["copy:7451", ""], ids=["another address", "the same address"])
def test_a_follower_refuses_and_reports_a_copy_of_an_idle_follower(cluster, address):
    at, original = followers(cluster)
    hello = later_hello(cluster, original, address)
    assert knock(cluster, at, hello) == IN_USE
    assert not reported(cluster, at)
    for _ in range(4):
        cluster.run_for(6)  # Brokers of earlier releases dial this rarely.
        assert knock(cluster, at, hello) == IN_USE
        assert reported(cluster, at) == ((original, hello.peer_address),)
    cluster.run_for(16)
    assert not reported(cluster, at)


def test_a_frozen_process_loses_its_place_and_no_copy_is_reported(cluster):
    at, original = followers(cluster)
    hello = later_hello(cluster, original, "moved:7451")
    cluster.pause(original)
    for _ in range(5):
        assert knock(cluster, at, hello) == IN_USE
        cluster.run_for(1.01)
        assert not reported(cluster, at)
    link = cluster.network.connection(at, original)
    assert knock(cluster, at, hello) is None
    # The transport would drop the newcomer's call as a second link.
    assert cluster.network.connection(at, original) != link


def test_a_restart_at_the_same_address_never_waits(cluster):
    at, original = followers(cluster)
    cluster.restart(original)
    assert cluster.network.passes(original, at)


def test_a_process_that_dials_again_does_not_wait_for_itself(cluster):
    at, original = followers(cluster)
    boot_id = cluster.nodes[original].transport.boot_id
    assert cluster.nodes[at].engine.core.greeting.refusal(cluster.network.hello(original), boot_id) is None


@pytest.mark.parametrize("outage", ["the link breaks", "the other end restarts"])
def test_a_copy_does_not_get_ahead_of_an_original_that_is_about_to_reconnect(cluster, outage):
    at, original = followers(cluster)
    hello = later_hello(cluster, original, "copy:7451")
    cluster.network.cut(at, original, notice_after=0)
    if outage == "the other end restarts":
        cluster.restart(at)
    cluster.run_for(2)
    assert knock(cluster, at, hello) == IN_USE
    cluster.run_for(2)
    assert knock(cluster, at, hello) is None


@pytest.mark.parametrize(("backlog", "address"), [(1, ""), (0, "copy:7451")], ids=["full", "just broken"])
def test_a_copy_does_not_get_the_place_of_an_original_whose_link_takes_no_frame(
    cluster, monkeypatch, backlog, address
):
    at, original = followers(cluster)
    monkeypatch.setattr(cluster.nodes[at].transport, "send", lambda *_: False)
    monkeypatch.setattr(cluster.nodes[at].transport, "backlog", lambda _: backlog)
    assert knock(cluster, at, later_hello(cluster, original, address)) == IN_USE


def test_a_copy_is_no_longer_reported_once_it_has_got_the_place(cluster):
    at, original = followers(cluster)
    hello = later_hello(cluster, original, "")
    for _ in range(2):
        assert knock(cluster, at, hello) == IN_USE
        cluster.run_for(0.1)
    assert reported(cluster, at)
    cluster.crash(original)
    cluster.run_for(0.1)
    assert (knock(cluster, at, hello), reported(cluster, at)) == (None, ())


def test_a_broker_that_moves_alone_votes_again(cluster):
    start(cluster, "n1", moved=["n1"])
    assert dialled(cluster, "n1") == {"n2:7451", "n3:7451"}
    assert cluster.run_until(lambda: logged(cluster) == {"new-n1:7451", "n2:7451", "n3:7451"}, 4.5)
    assert not any(reported(cluster, node_id) for node_id in IDS)
    cluster.crash("n2")
    cluster.elect()
    assert cluster.publish(b"with the vote of n1").ok


def test_brokers_move_one_by_one_although_each_edits_only_its_own_address(cluster):
    for node_id in IDS:
        before = logged(cluster) - {f"{node_id}:7451"}
        start(cluster, node_id, moved=[node_id])
        assert dialled(cluster, node_id) == before
        cluster.run_for(6)
    assert logged(cluster) == {f"new-{node_id}:7451" for node_id in IDS}


def test_a_single_copy_with_new_addresses_tells_clients_none_of_the_old_ones(cluster):
    for node_id in IDS:
        cluster.crash(node_id)
    for _ in range(2):
        members = start(cluster, "n1", moved=IDS).engine.configuration().members
        assert {member.client for member in members} == {f"new-{node_id}:7450" for node_id in IDS}
        assert dialled(cluster, "n1") == {"new-n2:7451", "new-n3:7451"}
        cluster.run_for(1)


@pytest.mark.parametrize("up", [IDS, IDS[:2]])
def test_a_whole_cluster_moves_and_moves_back(cluster, up):
    for moved, prefix in ((IDS, "new-"), ([], "")):
        wanted = {f"{prefix}{node_id}:7451" for node_id in IDS}
        for node_id in IDS:
            cluster.crash(node_id)
        for node_id in up:
            start(cluster, node_id, moved)
        for _ in range(100):
            cluster.run_for(0.02)
            assert all(dialled(cluster, node_id) < wanted for node_id in up)
        assert logged(cluster) == wanted
        assert cluster.publish(prefix.encode()).ok

"""A leader with a slow disk hands over, and stays whenever a change of leader would not help."""

from dataclasses import replace

import pytest

from holdfast.cluster import events
from holdfast.cluster.levels import LATEST
from holdfast.cluster.ports import Load
from holdfast.cluster.raft import slow_disk
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.v1 import peer_pb2

from .members_kit import born

FAST, SLOW = (0.002, 0.004), (0.2, 0.2)
SETTINGS = EngineSettings(max_level=LATEST, batch_interval=0.01)
#: Few heartbeats make ten minutes cheap.
CALM = replace(SETTINGS, heartbeat=0.5, election_min=2.0, election_max=4.0, leader_fallback=6.0)


def publish_for(cluster, seconds):
    end = cluster.world.now + seconds
    while cluster.world.now < end:
        if cluster.leader() is not None:
            cluster.propose(b"%d" % len(cluster.calls))
        cluster.run_for(0.25)


def slow_down(cluster, *slow):
    for node in cluster.nodes.values():
        node.store.fsync = SLOW if node in slow else FAST


def limping(size=3, settings=SETTINGS):
    cluster = born(size, settings=settings)
    slow_down(cluster, cluster.leader())
    return cluster, cluster.leader()


def hand_overs(cluster):
    found = (event for node in cluster.nodes.values() for event in node.events)
    return [event for event in found if isinstance(event, events.SlowDiskHandOver)]


def assert_stays(cluster, seconds=25):
    leader, before = cluster.leader(), hand_overs(cluster)
    term = leader.engine.core.term
    publish_for(cluster, seconds)
    assert (cluster.leader(), leader.engine.core.term, hand_overs(cluster)) == (leader, term, before)


def assert_moves(cluster):
    leader, before = cluster.leader(), len(hand_overs(cluster))
    term = leader.engine.core.term
    publish_for(cluster, 16)
    assert cluster.leader() is not leader
    assert (cluster.leader().engine.core.term, len(hand_overs(cluster))) == (term + 1, before + 1)


def publish_until_hand_over(cluster):
    for _ in range(80):
        cluster.propose(b"%d" % len(cluster.calls))
        if cluster.run_until(lambda: bool(hand_overs(cluster)), 0.25):
            return
    raise AssertionError("the leader has not handed over")


def alter_acks(cluster, node, alter):
    def tap(sender, _receiver, frame):
        if sender == node.node_id and frame.HasField("append_reply"):
            alter(frame.append_reply)
        return frame

    cluster.network.taps.append(tap)


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("flush_s", [0.06, 0.2, 0.35])
def test_a_slow_leader_hands_over_to_the_fastest_voter_and_says_why(size, flush_s, caplog):
    cluster, leader = limping(size)
    fastest = cluster.followers()[-1]
    leader.store.fsync, fastest.store.fsync = (flush_s, flush_s), (0.001, 0.001)
    assert_stays(cluster, 10)
    assert_moves(cluster)
    assert cluster.leader() is fastest
    assert f"hands over to {fastest.node_id} because its disk is slow" in caplog.text
    assert f"a flush takes {flush_s * 1e3:.0f} ms here, and 1.0 ms there" in caplog.text
    assert "limit of IOPS" in caplog.text
    cluster.settle()
    cluster.check_nothing_lost()


@pytest.mark.parametrize(
    ("leader_s", "followers_s"),
    [
        pytest.param(0.002, (0.002, 0.3), id="a slow follower"),
        pytest.param(0.2, (0.2, 0.2), id="all are slow"),
        pytest.param(0.35, (0.06, 0.06), id="all are slow, and the leader most"),
        pytest.param(0.04, (0.001, 0.001), id="slower but not slow"),
        pytest.param(0.1, (0.03, 0.03), id="slow but not much slower"),
        pytest.param(0.2, (0.002, 0.2), id="every majority has a slow disk"),
        pytest.param(0.2, (0.002,), id="two voters"),
        pytest.param(0.2, (), id="one voter"),
    ],
)
def test_the_leader_stays_unless_a_majority_is_much_faster(leader_s, followers_s):
    cluster, leader = limping(1 + len(followers_s))
    for node, seconds in zip((leader, *cluster.followers()), (leader_s, *followers_s), strict=True):
        node.store.fsync = (seconds, seconds)
    assert_stays(cluster)


UNFIT = {
    "full": lambda ack: setattr(ack, "storage_low", True),
    "damaged": lambda ack: setattr(ack, "damage", peer_pb2.DAMAGE_FOUND),
    "joining": lambda ack: setattr(ack, "joining", True),
    "lagging": lambda ack: setattr(ack, "applied_index", 1),
    "of release 1.1": lambda ack: ack.ClearField("flush_us"),
}


@pytest.mark.parametrize("alter", UNFIT.values(), ids=UNFIT)
def test_an_unfit_voter_does_not_count_towards_the_faster_majority(alter):
    cluster, _ = limping()
    alter_acks(cluster, cluster.followers()[0], alter)
    assert_stays(cluster)
    cluster.network.taps.clear()
    assert_moves(cluster)


@pytest.mark.parametrize("alter", UNFIT.values(), ids=UNFIT)
def test_an_unfit_voter_is_passed_over_although_its_disk_is_the_fastest(alter):
    cluster, _ = limping(5)
    unfit = cluster.followers()[0]
    unfit.store.fsync = (0.0001, 0.0001)
    alter_acks(cluster, unfit, alter)
    assert_moves(cluster)
    assert hand_overs(cluster)[0].successor_id != unfit.node_id


@pytest.mark.parametrize("fault", ["crash", "pause"])
def test_the_leader_stays_while_the_majority_needs_its_disk(fault):
    cluster, _ = limping()
    publish_for(cluster, 5)
    getattr(cluster, fault)(cluster.followers()[0].node_id)
    assert_stays(cluster)


def test_short_spells_of_slowness_do_not_add_up():
    cluster, leader = limping()
    for _ in range(4):
        slow_down(cluster, leader)
        assert_stays(cluster, 7)
        slow_down(cluster)
        assert_stays(cluster, 4)


def test_an_idle_leader_is_not_judged_by_old_flushes():
    cluster, _ = limping()
    publish_for(cluster, 4)
    slow_down(cluster)
    cluster.run_for(20)
    assert_stays(cluster, 5)
    assert not hand_overs(cluster)


def loaded(cause, total):
    """Return a cluster with a slow leader, of whose load ``total`` gives the seconds."""
    cluster, slow = born(3, settings=SETTINGS), []
    for node in cluster.nodes.values():
        node.load = Load(**{cause: lambda node=node: total(node) if node in slow else 0.0})
        cluster.restart(node.node_id)
    slow.append(cluster.elect())
    slow_down(cluster, *slow)
    return cluster


@pytest.mark.parametrize("cause", ["computed_s", "starved_s"])
def test_a_leader_stays_if_its_processor_slows_its_flushes(cause):
    assert_stays(loaded(cause, lambda node: 0.195 * node.store.commits))
    assert_moves(loaded(cause, lambda node: 0.02 * node.store.commits))


def test_a_leader_stays_if_its_reads_queue_up_but_not_for_the_scrub():
    assert_stays(loaded("read_s", lambda node: 4 * node.clock.monotonic()))
    assert_moves(loaded("read_s", lambda node: node.clock.monotonic()))


def test_a_leader_stays_if_each_of_its_flushes_commits_scattered_pages(monkeypatch):
    cluster, leader = limping()
    is_scattered = property(lambda store: store is leader.store and store.dirty)
    monkeypatch.setattr(type(leader.store), "is_scattered", is_scattered)
    assert_stays(cluster)


def test_the_cluster_rests_for_ten_minutes_whoever_leads_and_restarts():
    cluster, first = limping(settings=CALM)
    publish_until_hand_over(cluster)
    rest_ends = cluster.world.now + slow_disk.REST_S
    cluster.run_for(5)
    for node_id in sorted(cluster.ids, key=lambda each: each != first.node_id):
        cluster.restart(node_id)
        cluster.run_for(8)
    slow_down(cluster, cluster.elect())
    assert_stays(cluster)
    cluster.run_for(rest_ends - 25 - cluster.world.now)
    assert_stays(cluster)
    assert_moves(cluster)


def test_the_rest_outlasts_a_leader_that_fails_as_it_hands_over():
    cluster, first = limping()
    publish_until_hand_over(cluster)
    cluster.crash(first.node_id)
    cluster.run_for(2)
    cluster.start(first.node_id)
    slow_down(cluster, cluster.elect())
    assert_stays(cluster)


def test_a_failed_attempt_is_not_repeated_during_the_rest():
    cluster, leader = limping()
    cluster.network.taps.append(lambda _a, _b, frame: None if frame.HasField("timeout_now") else frame)
    publish_for(cluster, 40)
    assert (cluster.leader(), len(hand_overs(cluster))) == (leader, 1)
    assert cluster.publish(b"still leads").ok


def test_an_operators_transfer_is_not_replaced():
    cluster, leader = limping()
    leader.engine.hand_over("absent", 30.0)
    assert_stays(cluster)
    assert_moves(cluster)


def test_a_slow_leader_does_not_wait_for_a_successor_that_applies_a_second_late():
    cluster, _ = limping()
    for follower in cluster.followers():
        applied_at = {0: 0.0}

        def delay(ack, applied_at=applied_at):
            now = cluster.world.now
            applied_at.setdefault(ack.applied_index, now)
            ack.applied_index = max(index for index, at in applied_at.items() if at < now - 1)

        alter_acks(cluster, follower, delay)
    assert_moves(cluster)

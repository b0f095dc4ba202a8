"""Followers without readers are fed in batches, at a bounded price."""

import pytest

from holdfast.chaos.sim import SimCluster
from holdfast.cluster import events
from holdfast.cluster.raft.pacing import LATEST
from holdfast.cluster.raft.settings import EngineSettings

from .snapshots_kit import publish_in_turn

INTERVAL = 0.01
#: More than a round trip and an fsync take in the simulator, and less than an interval.
TRIP = 0.005


def cluster(nodes=3, interval=INTERVAL):
    sim = SimCluster(nodes, seed=1, settings=EngineSettings(batch_interval=interval))
    sim.elect()
    sim.run_for(1.0)
    return sim


def turns(node):
    return [event for event in node.events if isinstance(event, events.TurnCompleted)]


def fsyncs(node):
    return sum(turn.flushed for turn in turns(node))


def lag(sim, node):
    return sim.leader().engine.core.commit_index - node.engine.core.applied_index


@pytest.mark.parametrize("nodes", [3, 5])
def test_only_a_majority_fsyncs_each_entry_and_publishes_are_no_slower(nodes):
    batched, prompt = cluster(nodes), cluster(nodes, interval=0.0)
    took = {sim: sum(publish_in_turn(sim, 200)) for sim in (batched, prompt)}
    counts = {sim: sum(map(fsyncs, sim.followers())) for sim in took}
    assert counts[batched] < 0.75 * counts[prompt]
    # The first of several answers comes a little earlier than the answer of a given follower.
    assert took[batched] < 1.25 * took[prompt]


def test_unread_followers_apply_in_batches():
    sim = cluster()
    publish_in_turn(sim, 200)
    for node in sim.followers():
        assert sum(turn.applied_entries > 0 for turn in turns(node)) < 70


def test_an_acknowledged_entry_is_durable_on_a_majority():
    sim = cluster()
    for number in range(50):
        index = sim.publish(b"%d" % number).done.index
        assert sum(node.engine.core.journal.durable_index >= index for node in sim.nodes.values()) >= 2


@pytest.mark.parametrize("count", range(1, 12))
def test_every_follower_catches_up_soon_after_the_last_entry(count):
    sim = cluster()
    publish_in_turn(sim, count)
    sim.run_for(LATEST * INTERVAL + 0.002)
    assert [lag(sim, node) for node in sim.followers()] == [0, 0]


@pytest.mark.parametrize("which", [0, 1])
def test_a_follower_with_a_reader_is_not_held_back(which):
    sim = cluster()
    read = sim.followers()[which]
    read.watched = lambda: True
    sim.run_for(0.1)
    for count in range(1, 12):
        publish_in_turn(sim, count)
        sim.run_for(EngineSettings().commit_notice / 2)
        assert lag(sim, read) == 0


@pytest.mark.parametrize("which", [0, 1])
def test_a_linearizable_read_on_a_follower_waits_for_no_batch(which):
    sim = cluster()
    for count in range(1, 12):
        publish_in_turn(sim, count)
        read = sim.barrier(sim.followers()[which].node_id)
        assert sim.run_until(lambda read=read: read.ok, TRIP)


@pytest.mark.parametrize("which", [0, 1])
def test_a_follower_that_stalls_delays_one_publish_by_a_bounded_time(which):
    sim = cluster()
    publish_in_turn(sim, 20)
    sim.pause(sim.followers()[which].node_id)
    *others, longest = sorted(publish_in_turn(sim, 50))
    assert longest < LATEST * INTERVAL + TRIP
    assert others[-1] < TRIP


@pytest.mark.parametrize("which", [0, 1])
def test_the_faster_follower_takes_over_from_one_that_has_become_slow(which):
    sim = cluster()
    publish_in_turn(sim, 20)
    sim.network.slow_down(sim.leader().node_id, sim.followers()[which].node_id, (0.003, 0.003))
    publish_in_turn(sim, 5)
    assert max(publish_in_turn(sim, 50)) < TRIP


def test_large_entries_go_to_all_followers_at_once():
    sim = cluster()
    for _ in range(10):
        publish_in_turn(sim, 1, size=EngineSettings().batch_bytes)
        sim.run_for(0.001)
        last = sim.leader().engine.core.journal.last_index
        assert [node.engine.core.journal.last_index for node in sim.followers()] == [last, last]


def test_failover_takes_no_longer_although_one_follower_lags():
    def outages(interval):
        for count in range(1, 12):
            sim = cluster(interval=interval)
            publish_in_turn(sim, count)
            began = sim.world.now
            sim.crash(sim.leader().node_id)
            sim.elect()
            publish_in_turn(sim, 1)
            yield sim.world.now - began

    assert max(outages(INTERVAL)) < max(outages(0.0)) + 2 * INTERVAL

"""The log that brokers keep for their peers spares them snapshots, and is bounded."""

from holdfast.chaos.sim import SimCluster
from holdfast.cluster.raft.settings import EngineSettings

from .snapshots_kit import installed, publish_in_turn

SETTINGS = EngineSettings(keep_entries=8, keep_entries_for_laggards=30)


def miss(entries):
    """Return a cluster, and a stopped follower that lacks this many entries."""
    sim = SimCluster(3, settings=SETTINGS)
    sim.elect()
    publish_in_turn(sim, 20)
    sim.run_for(1)
    absent = sim.followers()[0]
    sim.crash(absent.node_id)
    publish_in_turn(sim, entries)
    return sim, absent


def test_a_new_leader_has_the_entries_that_a_restarting_follower_has_missed():
    sim, absent = miss(SETTINGS.keep_entries - 1)
    sim.crash(sim.leader().node_id)
    sim.start(absent.node_id)
    sim.elect()
    sim.settle()
    assert not installed(absent)
    sim.check_nothing_lost()


def test_only_the_leader_keeps_more_for_a_follower_that_lags():
    sim, absent = miss(SETTINGS.keep_entries_for_laggards - 2)
    (other,) = sim.followers()
    assert len(other.engine.core.journal) < 3 * SETTINGS.keep_entries
    sim.start(absent.node_id)
    sim.settle()
    assert not installed(absent)
    sim.check_nothing_lost()

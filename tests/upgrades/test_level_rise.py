"""Brokers in virtual time, while the feature level rises."""

from __future__ import annotations

from contextlib import closing

import pytest

from holdfast.chaos.sim.cluster import SimCluster
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.cluster.raft.membership.greeting import OLD_RELEASE
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.common.feature_levels import LOWEST_SERVED
from holdfast.errors import FailedPreconditionError, HoldfastError
from holdfast.rpc.features.retention.job import Retention
from tests.support.replica_kit import create
from tests.support.sim_stage import OPTIONS, Stage

WAIT_S = 20.0


def levels(sim):
    return {node.engine.configuration().level for node in sim.nodes.values() if node.up}


def install(stage, **max_levels):
    """Stop all brokers, and start the named ones with releases that know these levels."""
    for node_id in stage.sim.ids:
        stage.sim.crash(node_id)
    for node_id, max_level in max_levels.items():
        stage.sim.nodes[node_id].max_level = max_level
        stage.start(node_id)
    stage.sim.run_for(5)


def stage_at(level):
    stage = Stage(level=level)
    stage.commit(create("old"))
    stage.sim.settle()
    return stage


def run(stage, story):
    async def connected():
        bus = process.client(OPTIONS)
        await bus.start()
        return await story(bus)

    process = stage.program()
    return stage.run(connected(), process)


async def publish(bus):
    return (await bus.publish("old", b"a")).offset


@pytest.mark.parametrize("level", range(FIRST + 1, LOWEST_SERVED))
def test_an_old_level_rises_at_once_without_an_absent_broker_and_no_further(level):
    stage = stage_at(level)
    with closing(stage.front):
        install(stage, n1=LATEST, n2=LATEST)
        assert (levels(stage.sim), run(stage, publish)) == ({LOWEST_SERVED}, 0)
        install(stage, n1=LATEST, n2=LATEST, n3=LATEST)
        assert (levels(stage.sim), run(stage, publish)) == ({LOWEST_SERVED}, 1)
        assert stage.sim.configuration.voters == {"n1", "n2", "n3"}


def test_the_first_level_waits_for_all_brokers_and_says_so(monkeypatch):
    runs = []

    async def run_once(job):
        runs.append(job.node.level.present)
        return 1.0

    stage = stage_at(FIRST)
    monkeypatch.setattr(Retention, "run_once", run_once)
    with closing(stage.front):
        install(stage, n1=LATEST, n2=LATEST)
        with pytest.raises(HoldfastError, match=r"n3 is away.*holdfast cluster upgrade"):
            run(stage, lambda bus: bus.topics(timeout=20))
        assert levels(stage.sim) == {FIRST}
        # The advised command keeps the way back to the last release open.
        run(stage, lambda bus: bus.upgrade_cluster(without=["n3"]))
        assert (run(stage, publish), levels(stage.sim)) == (0, {LOWEST_SERVED})
        stage.sim.run_for(5)
        assert set(runs) == {LOWEST_SERVED}


def test_the_command_fails_under_a_leader_of_the_last_release():
    async def story(bus):
        await bus.transfer_leadership("n1")
        await bus.upgrade_cluster()

    stage = stage_at(LATEST - 1)
    with closing(stage.front):
        install(stage, n1=LATEST - 1, n2=LATEST - 1, n3=LATEST)
        with pytest.raises(FailedPreconditionError, match="older release"):
            run(stage, story)


def waiting_for(level):
    """Return a broker that has just got the release of a level, after data of the level before."""
    sim = SimCluster(1, settings=EngineSettings(max_level=level - 1, upgrade_wait=WAIT_S))
    sim.elect()
    assert sim.publish(b"old").ok
    sim.install("n1", level)
    sim.run_for(1)
    return sim


def rises_only_after_a_whole_wait(sim):
    return not sim.run_until(lambda: levels(sim) == {LATEST}, WAIT_S - 1) and sim.run_until(
        lambda: levels(sim) == {LATEST}, 3
    )


def test_the_wait_of_an_earlier_upgrade_does_not_shorten_the_time_for_a_rollback():
    sim = waiting_for(3)
    sim.run_for(WAIT_S + 1)
    assert levels(sim) == {3}
    sim.install("n1", LATEST)
    assert rises_only_after_a_whole_wait(sim)


def test_the_wait_begins_again_after_a_rollback():
    sim = waiting_for(LATEST)
    sim.install("n1", LATEST - 1)
    sim.run_for(WAIT_S)
    sim.install("n1", LATEST)
    assert rises_only_after_a_whole_wait(sim)


def test_restarts_do_not_prolong_the_wait():
    sim = waiting_for(LATEST)
    for _ in range(4):
        sim.restart("n1")
        sim.run_for(WAIT_S / 4)
    assert levels(sim) == {LATEST}


@pytest.mark.parametrize(
    ("release", "is_refused"),
    [("", True), ("0.9.0", True), ("1.3.0", True), ("1.4.0", False), ("1.10.1", False), ("2.0.0rc1", False)],
)
def test_a_peer_is_refused_if_it_is_older_than_the_last_release(release, is_refused):
    sim = SimCluster(3, settings=EngineSettings(max_level=LOWEST_SERVED))
    sim.elect()
    hello = sim.network.hello("n2")
    hello.software_version = release
    refusal = sim.nodes["n1"].engine.core.greeting.refusal(hello, sim.nodes["n2"].transport.boot_id)
    assert (refusal is not None) == is_refused
    if is_refused:
        assert refusal.reason == OLD_RELEASE
        assert "upgrade all brokers to 1.4 first, or stop all" in refusal.message

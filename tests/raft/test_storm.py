"""Random faults from a seed; nothing acknowledged may be lost, and planted bugs must be found."""

from __future__ import annotations

import dataclasses

import pytest

from holdfast.chaos.sim import Divergence, SimCluster
from holdfast.chaos.sim.faults.storm import SHORT_LOG, storm
from holdfast.cluster.raft.cures import ALL


@pytest.mark.parametrize("seed", range(12))
def test_storm_over_three(seed: int) -> None:
    storm(seed)


@pytest.mark.parametrize("seed", range(4))
def test_storm_over_five(seed: int) -> None:
    storm(seed, nodes=5)


@pytest.mark.parametrize("seed", range(8))
def test_storm_with_snapshots(seed: int) -> None:
    storm(seed, settings=SHORT_LOG, rounds=100)


def test_same_seed_same_run() -> None:
    one, two = storm(3), storm(3)
    assert one.steps == two.steps
    assert one.network.bytes_sent == two.network.bytes_sent
    assert [call.ok for call in one.calls] == [call.ok for call in two.calls]


# A checker is trusted once it has caught a planted bug. First the seed that last showed it: any change of
# the engine gives every seed another story.
PLANTED = {
    "keep_matching_entries": [1, *range(50)],
    "commit_within_confirmed": [30, *range(200)],
    "confirm_reads": [20, *range(200)],
    "hold_until_durable": [56, *range(300)],
}


@pytest.mark.release(but=["keep_matching_entries"])
@pytest.mark.parametrize("cure", PLANTED)
def test_storm_finds_a_planted_bug(cure: str) -> None:
    cures = dataclasses.replace(ALL, **{cure: False})

    def sick() -> None:
        for seed in PLANTED[cure]:
            storm(seed, cures=cures)

    with pytest.raises(Divergence):
        sick()


def test_heartbeats_write_nothing() -> None:
    sim = SimCluster(3, seed=1)
    sim.elect()
    sim.publish(b"one")
    sim.settle()
    sim.run_for(1.0)
    before = [node.store.commits for node in sim.nodes.values()]
    sim.run_for(10.0)
    assert [node.store.commits for node in sim.nodes.values()] == before

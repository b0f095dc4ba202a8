"""Every change of one voter meets every single failure, whoever has heard of the change or of its commit."""

from itertools import combinations, product

import pytest

from holdfast.chaos.sim.cluster import SimCall, SimCluster
from holdfast.cluster.configuration import Member
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.settings import EngineSettings

SETTINGS = EngineSettings(
    max_level=LATEST, heartbeat=0.1, election_min=0.5, election_max=1.0, leader_fallback=1.5
)


def begin_change(cluster, ids, wanted, news, informed):
    """Let the leader add or remove the last voter, and let only the informed brokers hear the news."""
    leader, last = cluster.nodes[ids[0]], ids[-1]
    core = leader.engine.core

    def is_appended():
        return core.roster.configuration.voters == wanted

    def withhold(sender, receiver, frame):
        if sender != leader.node_id or not is_appended():
            return frame
        tells_commit = frame.append.commit_index >= core.journal.configuration_index
        if news == "entry":
            return frame if receiver in informed and not tells_commit else None
        return frame if receiver in informed or not tells_commit else None

    cluster.network.taps.append(withhold)
    new = core.roster.configuration.without(last)
    if last in wanted:
        directory = cluster.start(last).engine.status().directory
        new = new.with_member(Member(last, directory=directory, votes=False, replaces=last))
    leader.engine.reconfigure(lambda _: new, SimCall(b"", leader.node_id, 0), cluster.world.now + 1)
    assert cluster.run_until(is_appended)


def takes_a_record(cluster):
    end = cluster.world.now + 8
    while cluster.world.now < end:
        if cluster.leader() and cluster.publish(b"%d" % len(cluster.calls), timeout=1).ok:
            return True
        cluster.run_for(0.2)
    return False


def play(before, after, news, informed, victim, fate):
    """Play one case. The simulated cluster raises an error if replicas differ or a term has two leaders."""
    cluster = SimCluster(before, settings=SETTINGS, spares=int(after > before))
    leader = cluster.elect().node_id
    assert cluster.publish(b"kept").ok
    cluster.settle()
    ids = sorted(cluster.ids, key=lambda node_id: node_id != leader)
    old, new = set(ids[:before]), set(ids[:after])
    begin_change(cluster, ids, new, news, {ids[at] for at in informed})
    cluster.propose(b"during", leader)
    cluster.run_for(0.02)
    (cluster.wipe if fate == "empty" else cluster.crash)(ids[victim])
    cluster.network.taps.pop()
    cluster.run_for(0.05)
    if fate != "down":
        cluster.start(ids[victim])
    lost = set() if fate == "restart" else {ids[victim]}
    goes_on = takes_a_record(cluster)
    if all(len(voters - lost) * 2 > len(voters) for voters in (old, new)):
        assert goes_on
    if goes_on and old - lost and new - lost:
        assert {call.value for call in cluster.calls if call.ok} <= set(cluster.leader().values())


@pytest.mark.release(
    but=[
        "1-2-entry",
        "1-2-commit",
        "2-3-entry",
        "2-3-commit",
        "3-4-commit",
        "2-1-entry",
        "2-1-commit",
        "3-2-entry",
        "3-2-commit",
        "4-3-entry",
    ]
)
@pytest.mark.parametrize("news", ["entry", "commit"])
@pytest.mark.parametrize(
    ("before", "after"), [(1, 2), (2, 3), (3, 4), (4, 5), (2, 1), (3, 2), (4, 3), (5, 4)]
)
def test_a_change_of_one_voter_survives_any_single_failure(before, after, news):
    brokers = max(before, after)
    seen = set()
    groups = [group for size in range(brokers) for group in combinations(range(1, brokers), size)]
    for informed, victim, fate in product(groups, range(brokers), ("down", "restart", "empty")):
        # The followers that stay are interchangeable, so one case stands for all their permutations.
        roles = [(at in informed, at == victim) for at in range(brokers)]
        shape = (roles[0], *sorted(roles[1:-1]), roles[-1], fate)
        if shape not in seen:
            seen.add(shape)
            print(f"{informed=} {victim=} {fate=}")
            play(before, after, news, informed, victim, fate)

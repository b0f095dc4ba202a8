"""Below feature level 5, a third voter counts only once both of the first two have heard of it."""

from __future__ import annotations

import pytest

from holdfast.cluster.configuration import Member

from .members_kit import add, born, configuration, votes


def promote_unheard(seed=1):
    """Return a cluster whose leader has made n3 a voter, that leader, and the voter that does not know."""
    cluster = born(2, spares=1, seed=seed)
    assert cluster.publish(b"kept").ok
    leader = cluster.elect()
    unaware = next(cluster.nodes[node_id] for node_id in cluster.founders if node_id != leader.node_id)

    def drop_after_promotion(_, receiver, frame):
        return None if receiver == unaware.node_id and "n3" in configuration(leader).voters else frame

    cluster.network.taps.append(drop_after_promotion)
    add(cluster, "n3")
    assert cluster.run_until(lambda: "n3" in configuration(cluster.nodes["n3"]).voters)
    cluster.run_for(0.02)
    cluster.network.partition([unaware.node_id], [leader.node_id, "n3"], notice_after=0.0)
    cluster.network.taps.pop()
    assert "n3" not in configuration(unaware).voters
    return cluster, leader, unaware


@pytest.mark.parametrize("seed", range(4))
def test_no_term_is_given_away_without_the_voter_that_may_lead_alone(seed):
    cluster, leader, _ = promote_unheard(seed)
    cluster.restart(leader.node_id)
    assert not cluster.run_until(lambda: any(n.engine.core.leading for n in cluster.nodes.values()), 3.0)
    cluster.network.heal_all()
    cluster.elect()
    assert cluster.publish(b"later").ok
    assert votes(cluster, "n1", "n2", "n3")
    assert cluster.run_until(lambda: all(n.values() == [b"kept", b"later"] for n in cluster.nodes.values()))


def test_a_transfer_does_not_elect_the_third_voter_without_both_others():
    cluster, leader, _ = promote_unheard()
    assert leader.engine.core.transfer_leadership("n3") == "n3"
    third = cluster.nodes["n3"].engine.core
    assert not cluster.run_until(lambda: third.leading, 3.0)
    assert third.term > 1
    cluster.network.heal_all()
    cluster.elect()
    assert cluster.publish(b"later").ok


def test_a_leader_that_steps_down_commits_nothing_that_it_held_back():
    cluster, leader, _ = promote_unheard()
    core = leader.engine.core
    committed = core.commit_index
    cluster.propose(b"held back", leader.node_id)
    cluster.run_for(0.2)
    assert core.match_index(core.followers["n3"]) == core.journal.last_index
    cluster.network.cut(leader.node_id, "n3", notice_after=None)
    assert cluster.run_until(lambda: not core.leading)
    assert (core.commit_index, leader.values()) == (committed, [b"kept"])


def test_a_record_from_before_the_promotion_needs_both_of_the_first_two():
    cluster = born(2, spares=1)
    leader = cluster.elect()
    unaware = next(node_id for node_id in cluster.founders if node_id != leader.node_id)
    # The member comes with its addresses, so that its promotion is the leader's next change.
    directory = cluster.start("n3").engine.status().directory
    third = Member("n3", "n3:7450", "n3:7451", directory=directory, votes=False)
    assert cluster.reconfigure(lambda old: old.with_member(third)).ok
    assert "n3" not in configuration(leader).voters
    cluster.network.taps.append(lambda _, receiver, frame: None if receiver == unaware else frame)
    call = cluster.propose(b"on one of the first two", leader.node_id)
    assert cluster.run_until(lambda: "n3" in configuration(cluster.nodes["n3"]).voters)
    cluster.run_for(0.1)
    assert not call.ok
    cluster.network.taps.pop()
    assert cluster.run_until(lambda: call.ok)

"""Standbys hold everything and never vote, until a switch moves the votes to their site."""

from holdfast.chaos.sim.sites import two_sites


def test_standbys_hold_everything_and_get_no_vote_when_a_voter_leaves():
    cluster = two_sites()
    assert cluster.publish(b"one").ok
    leaving = cluster.followers()[0].node_id
    assert cluster.reconfigure(lambda old: old.without(leaving)).ok
    cluster.run_for(2)
    assert cluster.configuration.voters == {"n1", "n2", "n3"} - {leaving}
    assert not any(node.engine.status().joining for node in cluster.members)
    cluster.check_nothing_lost()

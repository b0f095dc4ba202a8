"""Standbys hold everything and never vote, until a switch moves the votes to their site."""

from functools import partial

import pytest

from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.sites import add_to_site, two_sites
from holdfast.cluster import levels, promotion
from holdfast.cluster.configuration import Configuration, Member
from holdfast.cluster.engine import EngineSettings
from holdfast.cluster.raft import lag_meter
from holdfast.cluster.raft.membership import sites
from holdfast.common.feature_levels import LOWEST_SERVED
from holdfast.errors import FailedPreconditionError


def begin_switch(cluster, site):
    assert cluster.reconfigure(partial(sites.switched, site=site, allow_fewer=True)).ok


def lag_of(cluster, node_id):
    return next(
        peer.standby_lag for peer in cluster.leader().engine.status().peers if peer.node_id == node_id
    )


def test_standbys_hold_everything_and_get_no_vote_when_a_voter_leaves():
    cluster = two_sites()
    assert cluster.publish(b"one").ok
    leaving = cluster.followers()[0].node_id
    assert cluster.reconfigure(lambda old: old.without(leaving)).ok
    cluster.run_for(2)
    assert cluster.configuration.voters == {"n1", "n2", "n3"} - {leaving}
    assert not any(node.engine.status().joining for node in cluster.members)
    cluster.check_nothing_lost()


@pytest.mark.parametrize(("level", "name"), [(4, ""), (5, "east")])
def test_a_site_gets_its_name_when_all_members_agree_at_level_5(level, name):
    cluster = SimCluster(settings=EngineSettings(max_level=level), sites={"n1": "east", "n2": "east"})
    cluster.run_for(3)
    assert not cluster.configuration.active_site
    cluster.nodes["n3"].site = "east"
    cluster.restart("n3")
    cluster.run_for(3)
    assert {cluster.configuration.active_site, *(each.site for each in cluster.configuration.members)} == {
        name
    }


@pytest.mark.parametrize(
    ("level", "active", "new", "message"),
    [
        (4, "", Member("n2", site="west"), "needs feature level 5"),
        (5, "", Member("n2", site="west"), "has no name yet"),
        (5, "east", Member("n2"), "has no setting `site`"),
        (5, "east", Member("n2", site="west", replaces="n1"), "cannot replace n1"),
    ],
)
def test_a_broker_is_not_added_if_its_role_is_unclear(level, active, new, message):
    with pytest.raises(FailedPreconditionError, match=message):
        sites.placed(new, Configuration((Member("n1", site=active),), level, active_site=active), active)


def test_a_standby_that_is_emptied_or_replaced_gets_no_vote():
    cluster = two_sites(1, 3)
    assert cluster.reconfigure(lambda old: old.without("n4")).ok
    cluster.wipe("n2")
    cluster.start("n2")
    cluster.renew("n4")
    add_to_site(cluster, "n4", replaces="n3")
    cluster.run_for(3)
    assert [(each.node_id, each.votes) for each in cluster.configuration.members_of("west")] == [
        ("n2", False),
        ("n4", False),
    ]
    assert not any(node.engine.status().joining for node in cluster.members)


@pytest.mark.parametrize(("east", "west", "voters"), [(1, 1, 1), (3, 1, 1), (1, 2, 1), (2, 4, 3)])
def test_a_switch_ends_with_an_odd_number_of_voters_in_the_new_site(east, west, voters):
    cluster = two_sites(east, west)
    begin_switch(cluster, "west")
    cluster.run_for(3)
    assert [each.site for each in cluster.configuration.members if each.votes] == ["west"] * voters
    assert not any(node.engine.status().joining for node in cluster.members)
    assert cluster.publish(b"one").ok


def test_the_former_site_keeps_its_votes_while_the_new_one_is_incomplete_and_can_take_them_back():
    cluster = two_sites()
    cluster.crash("n6")
    begin_switch(cluster, "west")
    cluster.run_for(2)
    assert cluster.configuration.voters == {"n1", "n2", "n3", "n4"}
    assert not cluster.nodes["n5"].engine.status().joining
    begin_switch(cluster, "east")
    cluster.run_for(1)
    assert cluster.configuration.voters == {"n1", "n2", "n3"}


def test_the_lag_is_the_age_and_size_of_what_a_standby_lacks(monkeypatch):
    monkeypatch.setattr(lag_meter, "_MAX_SAMPLES", 8)
    cluster = two_sites(3, 1)
    cluster.publish(bytes(50_000))
    cluster.settle()
    cluster.pause("n4")
    assert (lag_of(cluster, "n4").seconds, lag_of(cluster, "n4").bytes) == (0, 0)
    for _ in range(20):
        cluster.publish(bytes(1000))
        cluster.run_for(0.2)
    lag = lag_of(cluster, "n4")
    assert (lag.seconds, lag.bytes) == pytest.approx((4, 20_000), rel=0.1)
    assert not lag.is_minimum
    cluster.crash(cluster.leader().node_id)
    cluster.run_for(2)
    assert lag_of(cluster, "n4").is_minimum
    assert lag_of(cluster, "n4").seconds > 1
    cluster.resume("n4")
    cluster.run_for(1)
    assert lag_of(cluster, "n4").seconds == 0


def test_an_upgrade_waits_for_an_absent_standby_unless_the_operator_leaves_it_out(monkeypatch):
    cluster, following = two_sites(1, 1), levels.LATEST + 1
    monkeypatch.setattr(levels, "LEVELS", (*levels.LEVELS, levels.Level(following, "9.0.0")))
    monkeypatch.setattr(levels.identity, "set_format", lambda *_: None)
    monkeypatch.setattr(levels.identity, "format_of_level", lambda _: 0)
    cluster.crash("n2")
    cluster.install("n1", following)
    raised = cluster.elect().engine.core.automatic_changes.raised
    assert "n2, which is away; if it is lost, add `--without n2`" in cluster.reconfigure(raised).error.message
    assert cluster.reconfigure(partial(raised, without={"n2"})).ok
    assert cluster.publish(b"one").ok
    directory = cluster.start("n2").directory
    cluster.run_for(1)
    assert cluster.nodes["n2"].values() == []
    cluster.install("n2", following)
    cluster.settle()
    cluster.check_nothing_lost()
    assert (cluster.configuration.active_site, cluster.nodes["n2"].directory) == ("east", directory)


@pytest.mark.parametrize("sibling", ["is away", "runs the last release"])
def test_a_standby_that_is_promoted_below_the_served_level_waits_for_no_sibling(sibling):
    cluster = two_sites(1, 2, level=LOWEST_SERVED - 1)
    assert cluster.publish(b"one").ok
    cluster.settle()
    for node_id in cluster.ids:
        cluster.crash(node_id)
    store = cluster.nodes["n2"].store
    store.power = "on"
    promotion.promote(store.writer(), promotion.plan(store.writer(), "n2"), b"d" * 16, b"h" * 16)
    store.commit()
    if sibling == "runs the last release":
        cluster.install("n3", LOWEST_SERVED)
    promoted = cluster.install("n2", levels.LATEST)
    cluster.run_for(5)
    assert promoted.engine.configuration().level == LOWEST_SERVED

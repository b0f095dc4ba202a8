"""Which reports of a promotion a broker believes, and what it does then.

A broker that doubts a true report goes on accepting records, which get lost. A broker that believes a false
report stops production.
"""

from unittest.mock import Mock

import pytest

from holdfast.chaos.sim.cluster import Asked
from holdfast.chaos.sim.environment.network import peer_address_of
from holdfast.storage import incarnation
from tests.support.replica_kit import delete


def assert_fenced(sites, *node_ids, within=5):
    assert sites.cluster.run_until(lambda: sites.fenced() == list(node_ids), within)


def assert_undisturbed(sites, term):
    sites.publish(b"b")
    assert (sites.fenced(), sites.core("n1").term) == ([], term)


@pytest.mark.parametrize("promoted", ["unknown", "waits to be added", "on another disk"])
def test_a_promotion_of_no_member_changes_nothing_and_does_not_hide_the_real_one(make, promoted):
    sites = make(2)
    hello = sites.hello_of_copy("n3")
    if promoted == "unknown":
        hello.parents[0].node_id = "n9"
    elif promoted == "waits to be added":
        sites.cluster.crash("n3")
        sites.run(sites.bus.remove_broker("n3"))
        sites.cluster.renew("n3")
        sites.cluster.nodes["n3"].transport.set_peers({"n1": peer_address_of("n1")})
        assert sites.cluster.run_until(lambda: "n3" in sites.core("n1").followers)
    else:
        hello.parents[0].directory = 16 * b"x"
    term = sites.core("n1").term
    sites.knock("n1", hello)
    assert_undisturbed(sites, term)
    sites.promote("n2")
    assert_fenced(sites, "n1")


def test_a_promoted_copy_that_keeps_calling_does_not_use_an_outage_of_the_standby(make):
    sites = make()
    hello, term = sites.hello_of_copy(), sites.core("n1").term
    sites.knock("n1", hello)
    sites.cluster.run_for(1)
    sites.cut_off(["n2"])
    sites.cluster.run_for(1)
    sites.knock("n1", hello)
    sites.cluster.run_for(0.1)
    sites.cluster.network.heal_all()
    sites.cluster.run_for(14)
    sites.cluster.crash("n2")
    sites.knock("n1", hello)
    sites.cluster.run_for(4)
    assert_undisturbed(sites, term)


def test_a_report_counts_although_the_former_process_of_the_standby_stays_connected_for_long(make):
    sites = make()
    sites.cluster.run_for(8)  # The wait must count from the report, not from the start.
    sites.knock("n1", sites.hello_of_copy())
    sites.cluster.run_for(13)
    sites.cluster.crash("n2")
    assert_fenced(sites, "n1")


def test_a_link_that_only_a_proxy_keeps_open_does_not_make_the_standby_a_copy(make):
    sites = make()
    hello = sites.hello_of_copy()
    sites.cluster.network.cut("n1", "n2", notice_after=None)
    sites.cluster.run_for(0.1)
    sites.knock("n1", hello)
    assert_fenced(sites, "n1", within=19)


def test_a_broker_recognises_a_promoted_copy_although_its_link_to_the_standby_is_idle(make):
    sites = make(2)
    history = sites.core("n3").journal.history
    sites.cluster.crash("n1")
    sites.knock("n3", sites.hello_of_copy())
    sites.cluster.run_for(19)
    assert (sites.fenced(), sites.core("n3").journal.history) == ([], history)


def test_an_empty_broker_in_the_place_of_the_promoted_one_does_not_hide_the_promotion(make):
    """The standby's disk was moved, and a supervisor keeps starting the former broker on a new disk."""
    sites = make(voters=3)
    hello = sites.hello_of_copy("n4")
    for node_id in ("n2", "n3"):  # Without a leader, the members keep naming the moved disk.
        sites.cluster.crash(node_id)
    sites.cluster.run_for(2)
    sites.cluster.wipe("n4")
    for _ in range(hello.parents[0].starts + 1):
        sites.cluster.restart("n4")
        sites.cluster.run_for(0.5)
    assert sites.core("n1").followers["n4"].connected
    sites.knock("n1", hello)
    assert_fenced(sites, "n1")


def test_a_broker_that_has_never_met_the_standby_is_fenced_too(make):
    sites = make()
    sites.cluster.crash("n2")
    incarnation.write_seen(sites.core("n1").store.writer(), {})
    sites.core("n1").commit_store()
    sites.promote("n2")
    assert_fenced(sites, "n1")


def test_a_broker_of_the_lost_site_is_fenced_whatever_site_its_settings_name_now(make):
    sites = make()
    sites.lose_east()
    sites.cluster.nodes["n1"].site = "west"
    sites.cluster.start("n1")
    assert_fenced(sites, "n1")


def test_a_site_that_was_lost_two_promotions_ago_is_fenced(make):
    sites = make(2, north=["n3"])
    sites.lose_east()
    sites.publish(b"b")
    sites.cluster.crash("n2")
    sites.promote("n3")
    sites.cluster.start("n1")
    assert_fenced(sites, "n1")
    assert sites.values("n3") == [b"a", b"b"]


def test_a_standby_passes_the_news_on_before_it_has_the_promoted_log(make):
    sites = make(2)
    old = sites.core("n3").journal.history
    sites.cluster.crash("n1")
    sites.promote("n2")
    assert sites.cluster.run_until(lambda: sites.core("n3").journal.history != old)
    sites.cluster.crash("n2")
    sites.cluster.start("n1")
    assert_fenced(sites, "n1")


def test_a_standby_that_hears_only_from_the_fenced_site_keeps_its_records(make):
    sites = make(2)
    sites.cluster.network.cut("n2", "n3")
    sites.cut_off(["n2", "n3"])
    sites.publish(b"acknowledged")
    sites.receive_uncommitted("n3")
    sites.promote("n2")
    sites.cluster.network.heal("n1", "n2")
    assert_fenced(sites, "n1")
    term = sites.core("n3").term
    sites.cluster.network.heal("n1", "n3")
    sites.cluster.run_for(2)
    assert sites.core("n3").term == term
    sites.cluster.crash("n2")
    sites.promote("n3")
    assert sites.values("n3") == [b"a", b"acknowledged"]


def test_an_operation_that_waits_at_a_standby_does_not_reach_the_promoted_history(make):
    sites = make(2)
    old = sites.core("n3").journal.history
    sites.cluster.crash("n1")
    sites.cluster.run_for(1)
    call = Mock(Asked)
    sites.cluster.nodes["n3"].engine.propose(delete("t"), call, sites.cluster.world.now + 5)
    sites.promote("n2")
    assert sites.cluster.run_until(lambda: sites.core("n3").journal.history != old)
    sites.cluster.network.heal("n2", "n3")  # The link is made at once, while the operation still waits.
    assert sites.cluster.run_until(lambda: call.ended.called)
    assert sites.values("n2") == [b"a"]


def test_a_second_promotion_does_not_change_what_a_fenced_broker_exports(make):
    sites = make(2)
    sites.cluster.network.cut("n2", "n3")
    sites.cut_off(["n2"])
    sites.publish(b"lost")
    sites.cluster.crash("n3")
    sites.promote("n2")
    sites.cluster.network.heal("n1", "n2")
    assert_fenced(sites, "n1")
    sites.cluster.crash("n2")
    sites.promote("n3")
    sites.cluster.run_for(4)
    assert sites.lost("n1") == [b"lost"]


def test_the_old_site_counts_as_fenced_only_when_it_says_so(make):
    """From then on, the promoted cluster deletes archived objects that the old site refers to."""
    sites = make()
    old, hello = sites.core("n1").journal.history, sites.cluster.network.hello("n1")
    sites.lose_east()
    sites.knock("n2", hello)
    sites.cluster.run_for(1)
    assert not sites.cluster.configuration.has_fenced(old)
    sites.cluster.start("n1")
    assert sites.cluster.run_until(lambda: sites.cluster.configuration.has_fenced(old))
    sites.cluster.run_for(1)
    changed_at = sites.core("n2").journal.configuration_index
    sites.cluster.run_for(1)
    assert sites.core("n2").journal.configuration_index == changed_at

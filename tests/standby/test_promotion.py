"""Promotion of a standby, and the return of the old site: real services and clients, in virtual time."""

import json
from dataclasses import replace

import pytest
import typer

from holdfast.chaos.sim.environment.network import address_of, peer_address_of
from holdfast.chaos.sim.plans.planner import make_plan
from holdfast.chaos.sim.run import run
from holdfast.cli.actions.member_checks import still_to_remove
from holdfast.cli.commands.export_lost import export_lost
from holdfast.cluster import promotion
from holdfast.cluster.commands import entry_time_us
from holdfast.cluster.configuration import MAX_PARENTS, Configuration, Member, Parent
from holdfast.cluster.levels import LATEST
from holdfast.errors import (
    DeadlineExceededError,
    FailedPreconditionError,
    HistoryChangedError,
    InvalidArgumentError,
    NoLeaderError,
    UnavailableError,
)
from holdfast.operations.checkup import check_up
from holdfast.rpc.peer.tcp import HELLO_BYTES
from holdfast.storage import configuration, incarnation, journal, leaderships
from holdfast.storage.identity import open_store
from holdfast.v1 import peer_pb2


@pytest.mark.quick
def test_a_lone_standby_becomes_the_cluster_and_clients_follow(make):
    """Covers etcd's report 13213: forcing a learner to lead removed all voters."""
    sites = make()
    sites.cut_off(["n2"])
    sites.publish(b"lost")
    sites.lose_east()
    sites.publish(b"b")
    assert sites.values("n2") == [b"a", b"b"]


def test_the_other_standbys_keep_their_data_and_vote(make):
    """Covers etcd's report 12285: a forced recovery failed if the log had added learners."""
    sites = make(3)
    directories = [sites.cluster.nodes[node_id].directory for node_id in ("n3", "n4")]
    sites.cluster.crash("n4")
    sites.publish(b"b")
    sites.lose_east()
    sites.cluster.start("n4")
    assert sites.cluster.run_until(lambda: len(sites.cluster.configuration.voters) == 3)
    sites.cluster.settle()
    sites.cluster.crash("n2")
    sites.publish(b"c")
    assert sites.values("n3") == sites.values("n4") == [b"a", b"b", b"c"]
    assert [sites.cluster.nodes[node_id].directory for node_id in ("n3", "n4")] == directories


def test_a_snapshot_brings_no_old_member_back(make):
    """Covers etcd's report 20893: members in a snapshot survived a forced recovery."""
    sites = make(2, keep_entries=2, keep_entries_for_laggards=2)
    sites.cluster.crash("n3")
    for _ in range(8):
        sites.publish(b"b")
    sites.lose_east()
    sites.core("n2").journal.trim(sites.core("n2").applied_index, 100)
    sites.cluster.start("n3")
    sites.cluster.settle()
    sites.cluster.restart("n3")
    assert [member.node_id for member in sites.core("n3").roster.configuration.members] == ["n2", "n3"]
    assert sites.values("n3") == [b"a"] + [b"b"] * 8


def test_a_standby_follows_a_topic_that_is_created_again(make):
    """Covers nats-server's report 6206: a copy stalled after its origin was created again."""
    sites = make()
    sites.run(sites.bus.delete_topic("t"))
    sites.run(sites.bus.create_topic("t", partitions=1))
    sites.publish(b"new", bus=sites.client("n1"))
    sites.lose_east()
    assert sites.values("n2") == [b"new"]


def test_the_old_site_becomes_a_standby_and_can_be_promoted_in_turn(make):
    """Covers nats-server's report 6552, which asks for a promotion and a way back."""
    sites = make()
    cut = sites.run(sites.bus.cut())
    sites.lose_east()
    sites.publish(b"b")
    sites.cluster.renew("n1")
    sites.run(sites.client("n2").add_broker("n1", client=address_of("n1"), peer=peer_address_of("n1")))
    sites.publish(b"c")
    sites.cluster.settle()
    sites.cluster.crash("n2")
    sites.promote("n1")
    sites.publish(b"d")
    assert sites.values("n1") == [b"a", b"b", b"c", b"d"]
    assert sites.values("n1", end=cut) == [b"a"]


def test_calls_at_another_standby_do_not_slip_into_the_promoted_history(make):
    sites = make(2)
    near = sites.client("n3", discover=False)
    _, records = sites.follow("t", near)
    sites.cluster.crash("n1")
    sites.cluster.run_for(0.1)
    delete = sites.process.loop.create_task(near.delete_topic("t"))
    sites.cluster.run_for(0.1)
    sites.promote("n2")
    assert sites.cluster.run_until(delete.done)
    assert isinstance(delete.exception(), HistoryChangedError)
    sites.publish(b"b")
    sites.cluster.run_for(5)
    assert sites.values("n2") == [record.value for record in records] == [b"a", b"b"]


def test_a_cut_in_the_lost_part_is_refused(make):
    sites = make()
    sites.cut_off(["n2"])
    sites.publish(b"lost")
    cut = sites.run(sites.bus.cut())
    sites.lose_east()
    sites.publish(b"b")
    with pytest.raises(InvalidArgumentError, match="n2 was promoted"):
        sites.values("n2", end=cut)


def test_a_cut_off_site_accepts_records_until_it_meets_the_promoted_one(make):
    sites = make()
    old, unaware = sites.core("n1").journal.history, sites.client("n1", discover=False)
    sites.cut_off(["n2"])
    sites.promote("n2")
    sites.cluster.run_for(1)
    sites.publish(b"lost", bus=unaware)
    sites.publish(b"b", bus=sites.client("n1"))
    assert "have not heard of it: n1" in sites.run(sites.bus.cluster_health()).problem
    assert not sites.cluster.configuration.has_fenced(old)
    sites.cluster.network.heal_all()
    assert sites.cluster.run_until(lambda: sites.cluster.configuration.has_fenced(old))
    sites.cut_off(["n2"])
    for _ in ("before a restart", "after it"):
        assert sites.fenced() == ["n1"]
        with pytest.raises(UnavailableError, match="n1 is fenced"):
            sites.run(unaware.topic("t", timeout=3))
        sites.cluster.restart("n1")
        sites.cluster.run_for(1)
    assert [each.role for each in sites.run(sites.bus.cluster_health()).brokers] == ["fenced", "leader"]
    assert sites.values("n2") == [b"a", b"b"]
    assert sites.lost("n1") == [b"lost"]


def test_the_export_has_lost_and_delayed_records_and_can_be_repeated(make, tmp_path, capsys):
    sites = make()
    sites.run(sites.bus.create_topic("stock", compact_after_ms=60_000))
    sites.run(sites.bus.erase(["stock"], ["ada"]))
    sites.run(sites.bus.publish_later("t", b"kept", delay=3600))
    sites.publish(b"b")
    sites.cut_off(["n2"])
    sites.run(sites.bus.publish_later("t", b"later", delay=3600))
    sites.run(sites.bus.erase(["t"], ["ada"]))
    sites.run(sites.bus.withdraw("t", start="earliest", end="latest", save=tmp_path / "saved"))
    sites.run(sites.bus.publish_later("stock", b"7", "lamp", delay=0.01))
    sites.publish(b"lost")
    sites.lose_east()
    with pytest.raises(FailedPreconditionError, match="n1 is not fenced"):
        sites.lost("n1")
    sites.cluster.network.heal_all()
    sites.cluster.start("n1")
    assert sites.cluster.run_until(sites.fenced)
    store = open_store(tmp_path / "n1", "sim", "n1", 1 << 24)
    for table, rows in sites.back_up("n1").items():
        for key, value in rows:
            store.writer().put(table, key, value)
    store.commit()
    store.close()
    for folder in (tmp_path / "first", tmp_path / "second"):
        export_lost(tmp_path / "n1", folder)
        assert json.loads((folder / "t.ndjson").read_text())["value"] == "lost"
        assert json.loads((folder / "delayed/t.ndjson").read_text())["value"] == "later"
        notes = capsys.readouterr().err
        assert "n2 missed erases in t, so" in notes
        assert "n2 missed withdrawals from t;" in notes
        assert (notes.count("is compacted"), notes.count("stock is compacted")) == (1, 1)
    with pytest.raises(typer.BadParameter, match="not an empty folder"):
        export_lost(tmp_path / "n1", tmp_path / "first/t.ndjson")


def test_a_client_never_returns_to_the_old_site(make):
    sites = make()
    sites.lose_east()
    sites.publish(b"b")
    sites.cluster.crash("n2")
    sites.cluster.start("n1")
    publish = sites.process.loop.create_task(sites.bus.publish_many("t", [b"c"]))
    assert not sites.cluster.run_until(publish.done, 8)
    sites.cluster.start("n2")
    assert sites.cluster.run_until(publish.done)
    assert sites.values("n2") == [b"a", b"b", b"c"]


def test_a_lost_broker_can_be_declared_gone_and_is_still_fenced_if_it_returns(make):
    sites = make()
    sites.lose_east()
    bus = sites.client("n2")
    (finding,) = sites.run(check_up(bus, limit=5)).findings
    assert "not fenced yet: n1" in finding.title
    assert still_to_remove(sites.run(bus.status()), ["n1"]) == ["n1"]
    sites.run(bus.remove_broker("n1"))
    assert sites.run(bus.status()).unfenced == ()
    sites.cluster.start("n1")
    assert sites.cluster.run_until(sites.fenced)


def test_the_doctor_does_not_advise_starting_the_brokers_of_a_lost_site(make):
    sites = make(voters=3)
    for node_id in ("n1", "n2", "n3"):
        sites.cluster.crash(node_id)
    sites.promote("n4")
    sites.cluster.start("n1")
    sites.cluster.run_for(5)
    titles = [each.title for each in sites.run(check_up(sites.client("n4", "n1"), limit=5)).findings]
    assert [each for each in titles if "n2" in each] == [
        "These brokers of the lost site are not fenced yet: n2, n3"
    ]


def test_a_standby_that_has_committed_more_is_fenced_with_its_data(make):
    sites = make(2)
    sites.cut_off(["n2"])
    sites.publish(b"more")
    sites.lose_east()
    assert sites.fenced() == ["n3"]
    assert sites.lost("n3") == [b"more"]


def test_the_export_includes_entries_that_the_disk_has_not_applied_and_no_erased_records(make):
    sites = make(2)
    sites.cut_off(["n2"])
    sites.run(sites.bus.publish_many("t", [b"secret", b"kept"], ["ada", "bob"]))
    sites.run(sites.bus.erase("t", "ada"))
    sites.cut_off(["n3"])
    sites.publish(b"acknowledged")
    sites.receive_uncommitted("n3")
    sites.cluster.crash("n1")
    sites.cluster.network.heal_all()
    sites.lose_east()
    assert sites.lost("n3") == [b"kept", b"acknowledged"]


def test_a_promotion_is_committed_and_remembers_the_unfenced_brokers_of_an_earlier_one(make):
    sites = make()
    sites.cluster.crash("n2")
    w = sites.cluster.nodes["n2"].store.writer()
    plan = promotion.plan(w, "n2")
    plan = replace(plan, before=replace(plan.before, unfenced=(Member("n0"),)))
    promotion.promote(w, plan, 16 * b"d", 16 * b"h")
    note = configuration.read_notes(w)[-1]
    assert journal.read_meta(w).commit_index == note.index
    assert [each.node_id for each in Configuration.decode(note.content).unfenced] == ["n0", "n1"]


def test_the_plan_names_the_time_of_the_last_record_although_the_disk_has_not_applied_it(make):
    """The operator learns from this time which records a promotion gives up."""
    sites = make()
    sites.cluster.run_for(1)
    sites.cut_off(["n2"])
    sites.publish(b"b")
    sites.receive_uncommitted("n2")
    leader = sites.core("n1").journal
    plan = promotion.plan(sites.core("n2").store.writer(), "n2")
    assert plan.time_us == entry_time_us(leader.command(leader.last_index).data)


def test_a_standby_that_is_copying_onto_a_new_disk_cannot_be_promoted(make):
    sites = make()
    sites.cluster.crash("n2")
    w = sites.cluster.nodes["n2"].store.writer()
    incarnation.write(w, incarnation.Incarnation(16 * b"x", 1, LATEST))
    with pytest.raises(FailedPreconditionError, match="has not finished copying"):
        promotion.plan(w, "n2")


def test_a_broker_that_waits_to_be_added_cannot_be_promoted(make):
    sites = make()
    sites.cut_off(["n2"])
    sites.cluster.renew("n2")
    with pytest.raises(FailedPreconditionError, match="has not finished copying"):
        promotion.plan(sites.core("n2").store.writer(), "n2")


def test_an_uncommitted_entry_does_not_pass_for_the_promotion(make):
    sites = make(2)
    sites.cut_off(["n2", "n3"])
    log = sites.core("n3").journal
    log.add(log.command(log.last_index), log.last_index + 1, log.last_term)
    sites.lose_east()
    sites.cluster.settle()
    assert log.configuration == sites.core("n2").journal.configuration
    assert sites.values("n3") == [b"a"]


def test_two_promoted_standbys_keep_their_data_and_are_reported(make):
    sites = make(2)
    sites.cluster.crash("n3")
    sites.lose_east()
    sites.promote("n3")
    sites.cluster.run_for(2)
    assert "lead clusters of their own" in sites.run(sites.client("n2").cluster_health()).problem
    assert sites.values("n2") == sites.values("n3") == [b"a"]
    with pytest.raises(FailedPreconditionError, match="promoted already"):
        sites.promote("n3")


@pytest.mark.parametrize("original", ["restarted", "running", "removed"])
def test_a_promoted_copy_does_not_stop_production(make, original):
    sites = make()
    hello = sites.hello_of_copy()
    if original == "restarted":
        sites.cluster.restart("n2")
    elif original == "running":
        sites.core("n1").greeting.refusal(hello, 1)
        sites.cluster.run_for(1)
        sites.cluster.network.reconnect("n1", "n2")
        sites.cluster.run_for(15)
    sites.publish(b"b")
    sites.cluster.crash("n2")
    if original == "removed":
        sites.run(sites.bus.remove_broker("n2"))
    sites.cluster.restart("n1")
    assert sites.core("n1").greeting.refusal(hello, 1)
    sites.cluster.run_for(4)
    assert not sites.fenced()
    sites.publish(b"c")


def test_a_recovery_without_promotion_fences_nobody(make):
    sites = make()
    sites.restore("n2", sites.back_up("n2"))
    sites.cluster.run_for(4)
    sites.publish(b"b")
    assert sites.values("n1") == [b"a", b"b"]


def test_an_ignored_copy_does_not_hide_the_real_promotion(make):
    sites = make()
    sites.cluster.run_for(2)
    hello = sites.hello_of_copy()
    sites.core("n1").succession._ignore_copy(Parent.from_proto(hello.parents[0]))
    sites.promote("n2")
    assert sites.cluster.run_until(sites.fenced, 20)


def test_a_standby_that_knows_of_a_promotion_cannot_be_promoted_too(make):
    sites = make(2)
    old = sites.core("n3").journal.history
    sites.cluster.crash("n1")
    sites.cluster.run_for(1)
    # Otherwise `recover --promote` would take the cluster for a working one.
    assert sites.core("n3").leader_id is None
    sites.promote("n2")
    assert sites.cluster.run_until(lambda: sites.core("n3").journal.history != old)
    with pytest.raises(FailedPreconditionError, match="n2 was promoted already"):
        sites.promote("n3")


def test_a_standby_that_missed_the_last_election_shares_all_that_it_committed(make):
    sites = make(2)
    sites.cluster.run_for(1)
    committed = sites.core("n3").commit_index
    sites.cut_off(["n3"])
    sites.cluster.restart("n1")
    sites.publish(b"b")
    # A new leader may send its first entry with an older commit index.
    parent = replace(Parent.from_proto(sites.hello_of_copy().parents[0]), commit_index=committed - 1)
    with sites.cluster.nodes["n3"].store.read() as reader:
        assert promotion.shared_index(reader, parent) == committed


@pytest.mark.parametrize("voters", [1, 2, 3, 4])
def test_a_promotion_during_a_switch_leaves_one_cluster(make, voters):
    sites = make(3)
    switch = sites.process.loop.create_task(sites.client("n1").switch_site("west"))
    roster = sites.core("n2").roster
    assert sites.cluster.run_until(
        lambda: roster.configuration.is_switching and len(roster.configuration.voters) == voters
    )
    switch.cancel()
    sites.cut_off(["n2", "n3", "n4"])
    sites.cluster.run_for(0.02)
    sites.lose_east()
    sites.publish(b"b")
    sites.cluster.network.heal_all()
    sites.cluster.start("n1")
    sites.cluster.run_for(5)
    assert sites.fenced() == ["n1"]
    assert sites.core("n2").roster.configuration.voters == {"n2", "n3", "n4"}
    assert sites.values("n3") == sites.values("n4") == [b"a", b"b"]


def test_a_client_that_connected_during_a_switch_follows_a_promotion(make):
    sites = make()
    sites.core("n1").hand_over.ask = lambda *_: None
    switch = sites.process.loop.create_task(sites.bus.switch_site("west"))
    sites.cluster.run_for(1)
    switch.cancel()
    bus = sites.client("n1")
    sites.publish(b"b", bus=bus)
    for _ in range(4):  # Replays make the client trust both brokers.
        sites.follow("t", bus)[0].cancel()
    sites.lose_east()
    sites.publish(b"c", bus=bus)
    assert sites.values("n2") == [b"a", b"b", b"c"]


def test_a_fence_ends_open_replays(make):
    sites = make()
    replay, _ = sites.follow("t", sites.client("n1", discover=False), timeout=1)
    sites.promote("n2")
    assert sites.cluster.run_until(sites.fenced)
    assert sites.cluster.run_until(replay.done, 1.5)
    assert "n1 is fenced" in str(replay.exception())


def test_all_parents_fit_into_a_handshake():
    parent = Parent(bytes(16), *[2**63] * 4, "n" * 63, bytes(16), 2**63, ("a" * 63, "b" * 63), bytes(16))
    table = leaderships.encode([leaderships.UNNAMED] * leaderships.MAX_LEADERSHIPS)
    hello = peer_pb2.Hello(parents=[parent.to_proto()] * MAX_PARENTS, leaderships=table)
    assert hello.ByteSize() < HELLO_BYTES - 1500


@pytest.mark.parametrize("seed", [1, 2])
def test_a_site_is_lost_under_running_clients(seed):
    assert run(make_plan(seed, scenario="site_loss")).violations == ()


def test_a_broker_that_waits_to_be_added_does_not_deny_that_topics_exist(make):
    sites = make()
    sites.cut_off(["n2"])
    sites.cluster.crash("n2")
    sites.cluster.wipe("n2")
    sites.cluster.start("n2")
    bus = sites.client("n2")
    for call in (bus.topics, bus.groups, lambda: bus.topic("t")):
        with pytest.raises((NoLeaderError, DeadlineExceededError)):
            sites.run(call())


def test_a_standby_on_a_new_disk_says_that_it_has_joined_only_when_it_has_the_records_again(make):
    sites = make(message_entries=1, window_messages=1)
    sites.publish(b"b")
    had = sites.core("n2").journal.last_index
    sites.cluster.wipe("n2")
    sites.cluster.start("n2")
    engine = sites.cluster.nodes["n2"].engine
    assert sites.cluster.run_until(lambda: not engine.status().joining)
    assert sites.core("n2").journal.last_index >= had

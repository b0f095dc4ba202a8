"""An erase removes the dead letters of its keys, and leaves no other copy unasked."""

from unittest.mock import Mock

import pytest

from holdfast import GroupDefinition, Nack
from holdfast.backup.erasing import erase_again
from holdfast.cli.run import run
from holdfast.client.calls.erasing import EraseCalls
from holdfast.cluster.commands import encode_op
from holdfast.cluster.erasure.search import hash_key
from holdfast.errors import FailedPreconditionError, InvalidArgumentError
from holdfast.headers import DEAD_TOPIC
from holdfast.rpc.access.policy import Policy
from holdfast.rpc.features.erasure.job import Erasing
from holdfast.rpc.features.erasure.service import ErasureService
from holdfast.rpc.node.feature_level import FeatureLevel
from holdfast.storage import journal
from holdfast.v1 import erasures_pb2, log_pb2
from holdfast.v1.methods import Erasures
from tests.support.erase_kit import finish, held
from tests.support.routing_kit import Routed, record


def reject_all(bus, group, topics, into):
    bus.create_topic(into, partitions=1)
    bus.create_group(group, GroupDefinition(topics=topics, dead_letter=into, ordering="none"))
    while found := bus.receive(group, 10, wait=0):
        bus.settle([], nacks=[Nack(each.token, kind="reject") for each in found])


@pytest.fixture
def shop(commands):
    """Two topics have the keys ada and bob, and all four records are dead letters in one topic."""
    for topic in ("people", "ships"):
        commands.bus.create_topic(topic, partitions=1)
        commands.bus.publish_many(topic, [f"{topic} ada", f"{topic} bob"], keys=["ada", "bob"])
    reject_all(commands.bus, "crm", ["people", "ships"], "dead")
    return commands


def stored(shop, topic):
    return sorted(each.value.decode() for each in shop.test.records(topic))


def route(shop, source, to):
    shop.bus.create_topic(to)
    shop.bus.set_route(to, source, to=to, start="earliest")
    shop.test.settle()


OTHERS = ["people bob", "ships ada", "ships bob"]


@pytest.mark.parametrize("has_expired", [False, True])
def test_the_letters_of_the_topic_go_and_no_redrive_restores_them(shop, has_expired):
    if has_expired:
        shop.bus.change_topic("people", retention="1h")
        shop.test.advance("2h")
        assert stored(shop, "people") == []
    assert shop.bus.erase("people", "ada", dry_run=True).records == 2 - has_expired
    assert "from dead, people" in shop("erase ada --topic people --yes").out
    assert stored(shop, "dead") == OTHERS
    assert shop.bus.redrive_dead_letters("dead").redriven == 3
    assert "people ada" not in stored(shop, "people")


def test_letters_of_letters_and_those_of_a_deleted_group_go_too(shop):
    reject_all(shop.bus, "review", "dead", "deader")
    shop.test.advance(600)
    shop.bus.delete_group("crm")
    shop.bus.erase("peo*", "ada")
    assert stored(shop, "dead") == OTHERS
    assert stored(shop, "deader") == OTHERS


def test_the_letter_of_an_ordinary_record_of_a_dead_letter_topic_stays(shop):
    shop.bus.publish("dead", "note ada", key="ada")
    reject_all(shop.bus, "review", "dead", "deader")
    assert shop.bus.erase("people", "ada", dry_run=True).records == 3
    shop.bus.erase("people", "ada")
    assert stored(shop, "dead") == stored(shop, "deader") == ["note ada", *OTHERS]


def test_the_redriven_copy_of_a_letter_of_a_letter_goes_too(shop):
    reject_all(shop.bus, "review", "dead", "deader")
    shop.bus.redrive_dead_letters("deader")
    shop.bus.erase("people", "ada")
    assert stored(shop, "dead") == sorted(OTHERS * 2)


@pytest.mark.parametrize("end", ["expires", "is deleted"])
def test_a_letter_of_a_letter_of_unknown_origin_stays_and_is_named(shop, end):
    reject_all(shop.bus, "review", "dead", "deader")
    if end == "expires":
        shop.bus.change_topic("dead", retention="1h")
        shop.test.advance("2h")
    else:
        shop.test.advance(600)
        for group in ("crm", "review"):
            shop.bus.delete_group(group)
        shop.bus.delete_topic("dead")
    assert "deader" in shop.bus.erase("people", "ada", dry_run=True).other_topics
    assert "may remain in deader" in shop("erase ada --topic people --yes", status=1).err
    assert stored(shop, "deader") == ["people ada", *OTHERS]
    shop.bus.erase(["people", "ships" if end == "expires" else "deader"], "ada")
    assert stored(shop, "deader") == ["people bob", "ships bob"]


def test_a_kept_letter_of_a_letter_outlasts_the_erase_of_another_topic(shop):
    reject_all(shop.bus, "review", "dead", "deader")
    shop.bus.erase("people", "ada", keep_in="deader")
    assert "may remain in deader" in shop("erase ada --topic ships --yes", status=1).err
    assert "people ada" in stored(shop, "deader")


def test_a_repeat_without_keep_in_removes_the_kept_letter_of_a_letter(shop):
    reject_all(shop.bus, "review", "dead", "deader")
    shop.bus.erase("people", "ada", keep_in="deader")
    shop.bus.erase("ships", "bob", keep_in="deader")
    shop.bus.erase("people", "ada")
    assert stored(shop, "deader") == OTHERS


def test_it_asks_about_the_routes_behind_a_redrive_to_another_topic(shop):
    shop.bus.create_topic("again")
    shop.bus.redrive_dead_letters("dead", to="again")
    route(shop, "again", "history")
    with pytest.raises(FailedPreconditionError, match="routes have copied records to history, so nothing"):
        shop.bus.erase("people", "ada")
    shop("erase ada --topic people --topic history --yes")
    assert "people ada" not in stored(shop, "history")


def test_a_plain_redrive_raises_no_question_about_the_routes_of_other_topics(shop):
    route(shop, "ships", "fleet")
    shop.bus.redrive_dead_letters("dead")
    shop.bus.erase("people", "ada")
    assert stored(shop, "fleet") == ["ships ada", "ships bob"]


def test_the_copies_of_a_redrive_to_another_topic_go_too_and_so_do_their_letters(shop):
    shop.bus.create_topic("again")
    shop.bus.publish("again", "note ada", key="ada")
    shop.bus.redrive_dead_letters("dead", to="again")
    reject_all(shop.bus, "second", "again", "deader")
    assert shop.bus.erase("people", "ada").other_topics == ()
    assert stored(shop, "again") == stored(shop, "deader") == ["note ada", *OTHERS]


@pytest.mark.parametrize(("source", "target"), [("people", "dead"), ("dead", "alerts")])
def test_the_copies_of_a_deleted_route_among_dead_letters_stay_and_are_named(shop, source, target):
    shop.bus.create_topic("alerts")
    shop.bus.set_route("gone", source, to=target, start="earliest")
    shop.test.settle()
    shop.bus.delete_route("gone")
    with pytest.raises(FailedPreconditionError, match=f"may remain in {target}. They are from a deleted"):
        shop.bus.erase("people", "ada")
    assert shop.bus.erase("people", "ada", keep_in=target).other_topics == (target,)
    assert stored(shop, target).count("people ada") == 1
    shop(f"erase ada --topic people --topic {target} --yes")
    assert "people ada" not in stored(shop, target)


@pytest.mark.parametrize("level", [11, 12])
def test_nothing_is_removed_from_a_kept_topic(shop, monkeypatch, level):
    monkeypatch.setattr(FeatureLevel, "present", level)
    for topics, kept in [("*", "dead"), ("*", "de*"), (["people", "dead"], "dead")]:
        with pytest.raises(InvalidArgumentError, match="would cover dead"):
            shop.bus.erase(topics, "ada", keep_in=kept)
    assert "copies may be in dead" in shop("erase ada --topic people --keep-in dead --yes").err
    assert (stored(shop, "people"), stored(shop, "dead")) == (["people bob"], ["people ada", *OTHERS])


def test_a_redrive_during_the_erase_restores_nothing(shop, monkeypatch):
    async def idle(_):
        return 1.0

    request = erasures_pb2.EraseRequest(topics=["people"], keys=[b"ada"], wait_ms=1)
    with monkeypatch.context() as patch:
        patch.setattr(Erasing, "run_once", idle)
        shop.test._on_loop(lambda: shop.bus._client._connected.call(Erasures.Erase, request, 5))
        assert shop.bus.redrive_dead_letters("dead").redriven == 4
        assert stored(shop, "people").count("people ada") == 2
    shop.test.advance(60)
    assert (stored(shop, "people"), stored(shop, "dead")) == (["people bob"] * 2, OTHERS)


def test_a_script_must_name_or_keep_each_target_of_a_route(shop):
    route(shop, "people", "bills")
    route(shop, "bills", "books")
    shop.bus.delete_route("books")
    assert "copied records to bills, books" in shop("erase ada --topic people --yes", status=1).err
    with pytest.raises(FailedPreconditionError, match="copied records to books, so nothing was erased"):
        shop.bus.erase(["people", "bills"], "ada")
    with pytest.raises(InvalidArgumentError, match="keep_in takes"):
        shop.bus.erase("people", "ada", keep_in="a b")
    assert "people ada" in stored(shop, "people")
    shop("erase ada --topic people --topic bills --keep-in books --yes")
    assert ["people ada" in stored(shop, it) for it in ("people", "bills", "books")] == [False, False, True]


@pytest.mark.parametrize("erases", [False, True])
def test_a_terminal_is_asked_about_each_target(shop, monkeypatch, erases):
    route(shop, "people", "bills")
    questions, answers = [], iter([True, erases])
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("typer.confirm", lambda text, **_: questions.append(text) or next(answers))
    assert run(["erase", "ada", "--topic", "people"]) == 0
    assert "copied records to bills" in questions[1]
    assert ["people ada" in stored(shop, it) for it in ("people", "bills")] == [False, not erases]


def test_a_route_that_has_copied_nothing_is_no_question(shop):
    shop.bus.create_topic("bills")
    shop.bus.set_route("late", "people", to="bills", start="latest")
    assert shop.bus.erase("people", "ada").records == 2


@pytest.mark.parametrize(("sees", "rest"), [(True, "bills, dead"), (False, "2 topics for which you have no")])
def test_without_grants_it_erases_what_it_may_and_then_fails(shop, monkeypatch, sees, rest):
    route(shop, "people", "bills")
    monkeypatch.setattr(Policy, "may", lambda _, need: need.name == "people" or (sees and not need.action))
    monkeypatch.setattr(Policy, "shows", Policy.may)
    with pytest.raises(FailedPreconditionError, match=f"removed 1 record from people, .* {rest}.*`manage`"):
        shop.bus.erase("people", "ada")
    assert ["people ada" in stored(shop, it) for it in ("people", "bills", "dead")] == [False, True, True]


def test_below_level_12_it_fails_until_the_dead_letter_topic_is_named(shop, monkeypatch):
    monkeypatch.setattr(FeatureLevel, "present", 11)
    with pytest.raises(FailedPreconditionError, match=r"may remain in dead\. .*feature level 12"):
        shop.bus.erase("people", "ada")
    assert stored(shop, "people") == ["people bob"]
    assert shop.bus.erase(["people", "dead"], "ada").records == 2


def test_with_a_leader_that_follows_no_copies_the_client_fails(shop, monkeypatch):
    async def without_left(*arguments, poll=EraseCalls._poll_erasure):
        answer = await poll(*arguments)
        answer.ClearField("left")
        return answer

    monkeypatch.setattr(ErasureService, "_add_letter_topics", lambda *_: None)
    monkeypatch.setattr(EraseCalls, "_poll_erasure", without_left)
    with pytest.raises(FailedPreconditionError, match="may remain in dead"):
        shop.bus.erase("people", "ada")
    assert shop.bus.erase("people", "ada", keep_in="dead").other_topics == ("dead",)


@pytest.mark.parametrize("way", ["level 11", "level 12", "restore"])
def test_the_state_machine_follows_letters_from_level_12_on_and_so_does_a_restore(way):
    bus = Routed("t", level=12 if way == "level 12" else 11)
    bus.topic("dead", 1, compact_after_ms=60_000)
    letters = [record(it.encode(), b"ada", **{DEAD_TOPIC: it}) for it in ("t", "other")]
    bus.publish("dead", *letters)
    erasure = erasures_pb2.Erasure(
        erase_id=b"id", topics=["t"], key_hashes=[hash_key(b"ada")], letter_topics=["dead", "gone"]
    )
    if way == "restore":
        journal.set_term_and_vote(bus.w, 1, None)
        erase_again(bus.store, [(7, erasure.SerializeToString())], "n1", bus.time_us, Mock())
    else:
        bus.do(encode_op(log_pb2.Op(erase=erasure)))
        finish(bus)
    assert held(bus, "dead") == [(b"ada", b"t")] * (way == "level 11") + [(b"ada", b"other")]

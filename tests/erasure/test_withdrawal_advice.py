"""What a withdrawal tells its user to do leaves exactly the intended records, under traffic."""

import re

import pytest

from holdfast import GroupDefinition, Nack
from holdfast.rpc.features.erasure import service
from tests.support.advice import printed_commands

WINDOW = "--from earliest --to latest --where 'has(json.bad)'"


@pytest.fixture
def garbage(advice):
    """Four bad records of `orders` have routed copies and dead letters. The topic `idle` has got nothing."""
    advice.topics("orders", "invoices", "failures", "idle")
    advice.run("route set feed -t orders --to invoices --dead-letter idle")
    advice.bus.create_group("g", GroupDefinition(topics="orders", dead_letter="failures", ordering="none"))
    advice.publish("orders")
    bad = advice.publish("orders", bad=True)
    advice.bus.settle([], nacks=[Nack(each.token, kind="reject") for each in advice.bus.receive("g", 8)])
    advice.wait()
    return bad


def repartition(advice, old, new, *, deletes=True):
    advice.run(f"repartition start {old} {new} --partitions 3")
    advice.wait()
    advice.run(f"route set feed -t {new} --to invoices")
    for route in advice.bus.routes():
        if route.name != "feed":
            advice.bus.delete_route(route.name)
    if deletes:
        advice.bus.delete_topic(old)


def follow_warning(advice, topic):
    """Withdraw from a topic, and then from those that its warning names. Return their names."""
    advice.busy = [topic]
    said = advice.follow(f"withdraw {topic} {WINDOW} --save first")
    named = re.search(r"older copies may stay in: (.*)\. Withdraw from each", said)[1].split(", ")
    advice.follow(f"withdraw {each} {WINDOW} --save {each}.ndjson" for each in named)
    return named


def check_only_garbage_is_gone(advice, garbage):
    assert advice.stored("invoices") == advice.count(*advice.published, where=lambda n: n not in garbage)
    assert sorted(advice.stored("failures")) == [0, 1, 2, 3]
    for topic in advice.bus.topics():
        assert not advice.stored(topic.name).keys() & garbage


@pytest.mark.parametrize(("times", "deletes"), [(1, True), (1, False), (2, True)])
def test_the_warning_after_a_repartitioning_names_each_topic_with_older_copies(
    advice, garbage, times, deletes
):
    names = ["orders", "orders.v2", "orders.v3"]
    for at in range(times):
        repartition(advice, names[at], names[at + 1], deletes=deletes)
    assert follow_warning(advice, names[times]) == ["failures", "invoices", *["orders"] * (not deletes)]
    check_only_garbage_is_gone(advice, garbage)


def test_the_warning_after_the_import_of_a_deleted_topic_names_them_too(advice, garbage):
    advice.run("export orders --file orders.ndjson")
    advice.bus.delete_route("feed")
    advice.bus.delete_topic("orders")
    advice.topics("orders")
    advice.run("import orders --file orders.ndjson")
    advice.run("route set feed -t orders --to invoices")
    assert follow_warning(advice, "orders") == ["failures", "invoices"]
    check_only_garbage_is_gone(advice, garbage)


def test_newer_records_and_a_backfill_get_no_such_warning(advice, garbage):
    repartition(advice, "orders", "orders.v2")
    advice.bus.change_topic("orders.v2", idempotency_ttl="none")
    advice.bus.publish("orders.v2", {"n": 99}, timestamp=advice.bus.topic("idle").created_at)
    advice.publish("orders.v2")
    preview = advice.bus.withdraw(
        "orders.v2", start="earliest", end="latest", where="json.n > 7", dry_run=True
    )
    assert (preview.records, preview.warnings) == (5, ())


def test_topics_without_a_grant_are_only_counted(advice, garbage, monkeypatch):
    repartition(advice, "orders", "orders.v2")
    monkeypatch.setattr(service.ErasureService, "_shows", lambda _, name: name != "failures")
    said = advice.run(f"withdraw orders.v2 {WINDOW} --dry-run").err
    assert "stay in: invoices, 1 topic for which you have no grant." in said


def test_the_printed_import_brings_back_each_withdrawn_record_once(advice, garbage):
    advice.busy = ["orders"]
    said = advice.follow(f"withdraw orders {WINDOW} --save 'my file.ndjson.gz'")
    assert not advice.stored("invoices").keys() & garbage
    advice.follow(printed_commands(said, "import"))
    assert advice.stored("orders") == advice.stored("invoices") == advice.count("orders")


@pytest.mark.parametrize(
    "line", ["erase k0 --topic jobs", "withdraw jobs --from earliest --to latest --save {}/saved"]
)
def test_holding_groups_without_a_grant_are_only_counted(advice, monkeypatch, tmp_path, line):
    advice.topics("jobs", partitions=1)
    advice.publish("jobs", 1)
    for group in ("billing", "secret"):
        advice.run(f"group create {group} -t jobs")
        assert advice.bus.receive(group, 1, wait=5)
    monkeypatch.setattr("holdfast.rpc.access.policy.Policy.may", lambda _, need: need.name != "secret")
    printed = advice.run(f"{line.format(tmp_path)} --yes")
    said = printed.out + printed.err
    assert "group billing may still handle" in said
    assert "1 group for which you have no grant may still handle" in said
    assert "secret" not in said

"""The commands that a repartitioning prints lose no record and repeat none, under traffic."""

import json
from collections import Counter

import pytest

from holdfast import Nack
from tests.support.advice import printed_commands


@pytest.fixture
def shop(advice):
    """Give a group of a busy topic, which has handled some records and has others waiting."""
    advice.topics("old", "dead", busy=["old"])
    advice.run("group create g -t old --dead-letter dead")
    advice.wait(0)
    advice.received("g")
    advice.wait()
    return advice


@pytest.mark.parametrize("printer", ["status", "topic delete", "apply"])
def test_the_printed_steps_lead_from_a_refused_update_to_the_deletion(shop, tmp_path, printer):
    (start,) = printed_commands(shop.run("topic update old --partitions 5", status=2))
    (status,) = printed_commands(shop.follow(start.replace("NEW_TOPIC", "new")), "repartition status")
    if printer == "apply":
        (tmp_path / "bus.toml").write_text("[groups.g]\ntopics = ['new']\n")
        printed = shop.run("apply bus.toml --yes")
    else:
        printed = (
            shop.run(status) if printer == "status" else shop.run("topic delete old", answer=False, status=1)
        )
    shop.follow(printed_commands(printed, "repartition move")[0])
    shop.busy = ["new"]
    shop.wait(120)
    last_steps = [line for line in shop.run(status).out.splitlines() if line.startswith("  holdfast ")]
    shop.follow([line.strip() for line in last_steps])
    assert ("old" in [each.name for each in shop.bus.topics()], shop.bus.routes()) == (False, [])
    assert shop.received("g") == shop.stored("new") == shop.count("old", "new")


def test_the_steps_to_start_again_copy_each_record_once(shop):
    shop.run("repartition start old new -p 3")
    again = "repartition start old new -p 3 --new-key 'string(json.n)'"
    shop.follow([*printed_commands(shop.run(again, status=1)), again])
    assert shop.stored("new") == shop.count("old")


def test_the_deletion_of_a_second_route_ends_its_copies(shop):
    shop.run("repartition start old new -p 3")
    shop.run("route set second -t old --to new")
    shop.follow(printed_commands(shop.run("repartition status old"), "route delete"))
    assert shop.stored("new") == shop.count("old") + Counter(shop.published["old"][-4:-2])


def reject_one(shop, group):
    """Make a dead letter of a group's next record, and return its number."""
    (found,) = shop.bus.receive(group, 1, wait=0)
    shop.bus.settle(nacks=[Nack(found.token, "bad", "reject")])
    return json.loads(found.record.value)["n"]


def test_the_redrive_after_a_move_gives_the_group_only_its_own_dead_letters(shop):
    shop.topics("other")
    shop.publish("other")
    shop.run("group create h -t other --dead-letter dead")
    reject_one(shop, "g"), reject_one(shop, "h")
    shop.run("repartition start old new -p 3")
    shop.wait()
    shop.follow(printed_commands(shop.run("repartition move old g"), "dead-letter redrive"))
    assert shop.received("g") == shop.count("old")
    assert [each.group for each in shop.bus.dead_letters("dead")] == ["h"]


def test_the_redrive_for_the_route_leaves_the_dead_letters_of_a_group(shop):
    reject_one(shop, "g")
    shop.topics("new", partitions=3)
    shop.bus.set_schema("new", {"type": "object", "properties": {"odd": {"const": True}}})
    shop.run("repartition start old new -p 3 --dead-letter dead")
    shop.wait()
    printed = shop.run("repartition status old")
    shop.bus.delete_schema("new")
    shop.follow(printed_commands(printed, "dead-letter redrive"))
    assert shop.stored("new") == shop.stored("old") == shop.count("old")
    assert [each.group for each in shop.bus.dead_letters("dead")] == ["g"]


def test_the_move_that_a_waiting_worker_logs_gives_it_each_unsettled_record_once(shop, caplog):
    calls = shop.received("g")
    shop.run("repartition start old new -p 3")

    @shop.bus.subscriber("new", group="g")
    async def count(value: dict):
        calls[value["n"]] += 1

    shop.wait()
    shop.follow(printed_commands(caplog.text, "repartition move")[0])
    shop.test.advance(60)
    assert calls == shop.count("old")


READY = "repartition status old --before publishers"


@pytest.fixture
def failing_route(advice):
    """Give the name of a repartitioning's route that was moved past two records without the new key."""
    advice.topics("old")
    advice.publish("old", 3, customer="ada")
    advice.publish("old", 2)
    advice.run("repartition start old new -p 3 --new-key json.customer")
    for _ in range(2):
        advice.wait()
        advice.follow(printed_commands(advice.run(READY, status=1), "route skip"))
    advice.wait()
    assert "has not copied 2 records: holdfast route describe" in advice.run(READY, status=1).out
    return advice.bus.routes()[0].name


def test_publishers_may_move_after_the_repair_of_failed_records(advice, failing_route):
    advice.run(f"route set {failing_route} -t old --to new --new-key key")
    advice.busy = ["old"]
    advice.follow(printed_commands(advice.run(READY, status=1), "route repair"))
    assert "publishers may move" in advice.run(READY).out
    assert advice.stored("new") == advice.count("old")


def test_publishers_may_move_after_the_withdrawal_of_failed_records(advice, failing_route):
    advice.run("withdraw old --from earliest --to latest --where '!has(json.customer)' --save bad.json --yes")
    assert "publishers may move" in advice.run(READY).out
    assert advice.stored("new") == advice.count("old", where=lambda n: n < 3)


def test_the_printed_repair_copies_what_a_seek_has_skipped(shop, caplog):
    with shop.routes_stopped():
        shop.run("repartition start old new -p 3")
        shop.run(f"route seek {shop.bus.routes()[0].name} --to latest --yes")
    shop.follow(printed_commands(shop.run(READY, status=1), "route repair"))
    assert "has not copied" not in shop.run("repartition status old").out
    assert "warning: the route had missed" in caplog.text
    assert shop.stored("new") == shop.count("old")


def test_failed_records_hold_publishers_back_if_no_repair_can_count_them(advice, failing_route):
    advice.run("topic update new --retention 1m --yes")
    advice.wait(600)
    advice.run(f"route set {failing_route} -t old --to new --new-key key")
    assert "has not copied 2 records: holdfast route describe" in advice.run(READY, status=1).out

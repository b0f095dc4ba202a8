"""An undo keeps what was handled since, whatever else has happened to the group or its topics."""

import json
import re

import pytest

from holdfast import GroupDefinition
from holdfast.errors import LimitExceededError
from tests.groups.test_undo import Shop


@pytest.fixture
def shop(commands):
    return Shop(commands)


@pytest.mark.parametrize(("ordering", "again"), [("none", []), ("key", [3])])
def test_the_undo_of_the_first_of_two_seeks_keeps_the_work_between_them(shop, ordering, again):
    shop.create(ordering)
    shop.publish("ab")
    back = shop.way_back("group seek g --to latest")
    shop.publish("cb")
    shop.work()
    shop.publish("d")
    shop.bus.seek_group("g", None, "latest")
    shop.publish("e")
    assert shop.work() == [5]
    preview = json.loads(shop.run(f"{back} --dry-run --json").out)
    assert (preview["returned"], preview["again_for_order"]) == (3, len(again))
    shop.run(f"{back} --yes")
    assert shop.work() == [0, 1, *again, 4]


@pytest.mark.parametrize(("is_second_undone", "again"), [(False, [1]), (True, [0, 1])])
def test_a_record_comes_again_if_an_older_one_of_its_key_was_handled_after_it(shop, is_second_undone, again):
    shop.create()
    shop.publish("a")
    first = shop.way_back("group seek g --to latest")
    shop.publish("a")
    assert shop.work() == [1]
    second = shop.way_back("group seek g --to earliest")
    assert shop.work(park=[1]) == [0, 1]
    if is_second_undone:
        shop.run(f"{second} --yes")
    shop.run(f"{first} --yes")
    assert shop.work() == again


def test_the_undo_of_an_undo_keeps_the_new_records_that_were_handled(shop):
    shop.create("none")
    shop.publish("ab")
    forth = shop.way_back(shop.way_back("group seek g --to latest"))
    shop.publish("cd")
    assert shop.work(park=[3]) == [0, 1, 2, 3]
    shop.run(f"{forth} --yes")
    assert shop.work() == [3]


@pytest.mark.parametrize("is_skipped", [False, True])
def test_an_undo_leaves_a_newer_topic_alone_unless_a_seek_has_skipped_in_it(shop, is_skipped):
    shop.bus.create_group("g", GroupDefinition(patterns="t*", ordering="none"))
    shop.publish("a")
    back = shop.way_back("group seek g --to latest")
    shop.test.advance(1)
    shop.bus.create_topic("t2", partitions=1)
    shop.bus.publish_many("t2", [1, 2])
    if is_skipped:
        shop.bus.seek_group("g", None, "latest")
    else:
        assert shop.work() == [0, 1]
    said = shop.run(f"{back} --yes").err
    assert shop.work() == ([0, 0, 1] if is_skipped else [0])
    assert ("warning" in said) == is_skipped, said


def test_a_preview_applies_no_filter_to_a_topic_that_the_group_does_not_read(shop):
    shop.create(where="json.n == 1")
    shop.bus.publish_many("dead", [{"n": n} for n in range(3)])
    assert [it.skipped for it in shop.bus.seek_effects("g", {("dead", 0): 3}).partitions] == [3]


def test_a_refused_undo_of_another_group_leaves_no_work_in_the_state_of_a_living_group(shop, monkeypatch):
    shop.stuck(ordering="none")
    shop.publish("e")
    back = shop.way_back("group seek g --to latest")
    shop.bus.create_group("h", GroupDefinition(topics="t", ordering="none", start="earliest"))
    shop.work("h", park=[1])
    with monkeypatch.context() as patch:
        patch.setattr("holdfast.cluster.state.saving.check_retry_room", _refuse)
        with pytest.raises(LimitExceededError):
            shop.bus.seek_group("h", None, re.search(r"position:[^ ]+", back)[0])
    shop.run(f"{back} --yes")
    assert (shop.parked(), shop.work()) == ([1], [4])


def _refuse(*_):
    raise LimitExceededError("no room")

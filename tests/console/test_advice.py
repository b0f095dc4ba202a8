"""The command that a confirmation page shows has the effect that the page announces, under traffic."""

import html
import json
import re
from collections import Counter
from pathlib import Path

import pytest

from holdfast import Nack
from tests.support.console import shown_page


def shown_command(advice, address, **query):
    (command,) = re.findall("<code data-command[^>]*>(.*?)</code>", shown_page(advice, address, **query))
    return html.unescape(command)


@pytest.fixture
def shop(advice):
    advice.topics("eu", "dead", partitions=1, busy=["eu"])
    advice.run("group create g -t eu --ordering key --dead-letter dead")
    advice.wait(0)
    return advice


def fail_next(shop, group, kind):
    (found,) = shop.bus.receive(group, 1, wait=0)
    shop.bus.settle(nacks=[Nack(found.token, "bad", kind)])
    return json.loads(found.record.value)["n"]


@pytest.mark.parametrize("verb", ["redrive", "discard"])
def test_the_command_for_dead_letters_takes_only_the_selected_ones(shop, verb):
    shop.run("group create h -t eu --dead-letter dead")
    lost = fail_next(shop, "g", "reject")
    fail_next(shop, "h", "reject")
    shop.follow(shown_command(shop, f"/dead-letters/dead/{verb}", group="g"))
    assert shop.received("g") == shop.count("eu", where=lambda n: verb == "redrive" or n != lost)
    assert [each.group for each in shop.bus.dead_letters("dead")] == ["h"]


@pytest.mark.parametrize("discard", ["", "1"])
def test_the_command_for_a_parked_record_takes_only_that_record(shop, discard):
    first, second = fail_next(shop, "g", "park"), fail_next(shop, "g", "park")
    shop.follow(
        shown_command(shop, "/groups/g/parked", topic="eu", partition=0, offset=first, discard=discard)
    )
    assert shop.received("g") == shop.count("eu") - Counter([second, first] if discard else [second])


def test_the_command_for_a_seek_repeats_only_the_records_from_its_position(shop):
    shop.received("g")
    shop.follow(shown_command(shop, "/groups/g/move", to="1", topic="eu"))
    assert shop.received("g") == shop.count("eu") + Counter([1])


def test_the_command_that_cancels_a_replay_leaves_the_live_records(shop):
    shop.received("g")
    shop.run("group replay start fix --group g --from earliest")
    shop.follow(shown_command(shop, "/replays/fix/cancel"))
    assert shop.received("g") == shop.count("eu")


@pytest.mark.parametrize("action", ["retry", "dead-letter", "discard"])
def test_the_command_for_a_stuck_record_takes_only_that_record(shop, action):
    first, second = fail_next(shop, "g", "park"), fail_next(shop, "g", "park")
    shop.follow(shown_command(shop, f"/groups/g/stuck/{action}", topic="eu", partition=0, offset=first))
    assert shop.received("g") == shop.count("eu") - Counter(
        [second] if action == "retry" else [first, second]
    )
    assert shop.stored("dead") == Counter([first] if action == "dead-letter" else [])


def test_the_command_that_starts_a_replay_repeats_the_matching_records_once(shop):
    shop.received("g")
    query = {"name": "fix", "from": "earliest", "where": "json.n == 1"}
    shop.follow(shown_command(shop, "/groups/g/replay", **query))
    assert shop.received("g") == shop.count("eu") + Counter([1])


def test_the_command_that_cancels_a_delayed_record_leaves_the_others(shop):
    for n, name in (-1, "it's wrong"), (-2, "right"):
        shop.bus.publish_later("eu", {"n": n}, name=name, delay="1h")
    shop.follow(shown_command(shop, "/routing/timers/cancel", topic="eu", name="it's wrong"))
    shop.wait(3600)
    assert shop.stored("eu") == shop.count("eu") + Counter([-2])


@pytest.mark.parametrize(("change", "ticks"), [("pause", 1), ("resume", 4), ("run", 7)])
def test_the_command_for_a_schedule_changes_the_ticks_of_only_that_schedule(shop, change, ticks):
    for n, name in (-1, "hourly"), (-2, "other"):
        shop.run(f"""schedule set {name} eu '{{"n":{n}}}' --every 1h""")
    shop.wait(3600)
    if change == "resume":
        shop.run("schedule pause hourly")
        shop.wait(2 * 3600)
    shop.follow(shown_command(shop, f"/routing/timers/hourly/{change}"))
    shop.wait((3 if change == "resume" else 5) * 3600)
    assert shop.stored("eu") == shop.count("eu") + Counter({-1: ticks, -2: 6})


def follow_pipeline(advice, pipeline):
    first, second = pipeline.split(" | ")
    advice.wait()
    Path("pipe").write_text(advice.run(first).out)
    with Path("pipe").open("rb") as pipe, pytest.MonkeyPatch.context() as patch:
        patch.setattr("holdfast.cli.input.sources.standard_input", lambda: pipe)
        advice.run(second)
    advice.wait()


def test_the_command_that_publishes_again_gives_each_group_one_more_copy(shop):
    shop.run("group create h -t eu")
    offset = shop.bus.publish("eu", b'{"n": -1}', b"\xff", headers={"mine": "kept"}).offset
    shop.wait(0)
    follow_pipeline(shop, shown_command(shop, "/topics/eu/publish", partition=0, offset=offset))
    assert shop.received("g") == shop.received("h") == shop.count("eu") + Counter({-1: 2})
    first, second = (each for each in shop.test.records("eu") if each.key == b"\xff")
    assert (first.value, first.headers) == (second.value, second.headers)


def test_no_command_publishes_a_redriven_record_again_because_only_one_group_would_get_it(shop):
    shop.received("g")
    shop.bus.publish("eu", b'{"n": -1}', b"\xff")
    fail_next(shop, "g", "reject")
    shop.bus.redrive_dead_letters("dead")
    page = shown_page(shop, "/topics/eu/publish", partition=0, offset=shop.test.records("eu")[-1].offset)
    assert "No command does the same" in page
    assert "holdfast import" not in page

"""The printed repairs and undo commands of routes leave each record in the target once, under traffic."""

from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from holdfast.errors import InvalidArgumentError
from tests.support.advice import printed_commands, recipe

NARROW = "--to out --where json.odd"


def correct(advice, printer, *sources):
    """Remove the condition of the route, and return the repair that is printed for that change."""
    if printer == "apply":
        Path("bus.toml").write_text(f"[routes.r]\ntopics = {list(sources)}\nto = 'out'\nwhere = 'true'")
        printed = advice.run("apply bus.toml --yes")
        if "holdfast changes" in printed.out:
            printed = advice.follow(printed_commands(printed, "changes"), seconds=0)
    else:
        printed = advice.run(f"route set r -t {' -t '.join(sources)} --to out")
    if printer == "changes":
        printed = advice.run("changes -n 1")
    return printed_commands(printed, "route repair")


@pytest.mark.parametrize("printer", ["route set", "apply", "changes"])
@pytest.mark.parametrize("joins", ["before", "with the correction"])
def test_a_repair_starts_where_the_condition_began_and_where_a_later_source_joined(advice, printer, joins):
    advice.topics("eu", "us", "out")
    older = advice.publish("eu")
    advice.run(f"route set r -t eu {NARROW}")
    advice.publish("eu")
    older += advice.publish("us")
    if joins == "before":
        advice.run(f"route set r -t eu -t us {NARROW}")
        advice.publish("us")
    advice.publish("eu")
    repair = correct(advice, printer, "eu", "us")
    advice.busy += ["eu", "us"]
    advice.follow(repair)
    assert advice.stored("out") == advice.count("eu", "us", where=lambda n: n not in older)


def test_a_listed_repair_knows_the_source_that_joined_after_the_correction(advice):
    advice.topics("eu", "us", "out", busy=["eu", "us"])
    advice.run(f"route set r -t eu {NARROW}")
    advice.publish("eu")
    advice.run("route set r -t eu --to out")
    older = advice.publish("us")
    advice.run("route set r -t eu -t us --to out")
    advice.follow(printed_commands(advice.run("changes r"), "route repair"))
    assert advice.stored("out") == advice.count("eu", "us", where=lambda n: n not in older)


def test_a_repair_covers_a_new_topic_of_a_pattern_from_its_first_record(advice):
    advice.topics("in.eu", "out", "dead", busy=["in.eu"])
    advice.run(f"route set r --pattern 'in.*' {NARROW}")
    advice.topics("in.us", busy=["in.us"])
    advice.wait()
    advice.run(f"route set r --pattern 'in.*' {NARROW} --dead-letter dead")
    advice.follow(printed_commands(advice.run("route set r --pattern 'in.*' --to out"), "route repair"))
    assert advice.stored("out") == advice.count("in.eu", "in.us")


def test_a_repair_covers_what_a_seek_gave_the_wrong_condition(advice):
    advice.topics("in", "out", busy=["in"])
    advice.publish("in")
    advice.run(f"route set r -t in {NARROW}")
    advice.run("route seek r --to earliest --yes")
    advice.wait()
    advice.follow(correct(advice, "route set", "in"))
    assert advice.stored("out") == advice.count("in")


def test_a_repair_reaches_back_beyond_a_deletion_that_was_undone(advice):
    advice.topics("in", "out", busy=["in"])
    advice.run(f"route set r -t in {NARROW}")
    advice.follow("route delete r")
    advice.follow(printed_commands(advice.run("changes r -n 1"), "route"))
    advice.follow(correct(advice, "route set", "in"))
    assert advice.stored("out") == advice.count("in")


def test_a_repair_says_that_it_starts_where_a_source_joined_again(advice):
    advice.topics("eu", "us", "out")
    advice.run(f"route set r -t eu -t us {NARROW}")
    advice.run(f"route set r -t eu {NARROW}")
    unread = advice.publish("us")
    advice.run(f"route set r -t eu -t us {NARROW}")
    advice.publish("us")
    printed = advice.run("route set r -t eu -t us --to out")
    assert "in us, the repair starts where that source last joined" in printed.err
    advice.follow(printed_commands(printed, "route repair"))
    assert advice.stored("out") == advice.count("us", where=lambda n: n not in unread)


@pytest.mark.parametrize("sources", ["-t in.eu", "-t in.eu -t in.us", "--pattern 'in.*'"])
@pytest.mark.parametrize("is_behind", [True, False])
def test_the_undo_of_a_deleted_route_is_one_exact_command(advice, sources, is_behind):
    advice.topics("in.eu", "in.us", "out", busy=["in.eu", "in.us"])
    advice.run(f"route set r {sources} {NARROW}")
    advice.wait()
    with advice.routes_stopped():
        for topic in advice.busy * is_behind:
            advice.publish(topic, 5)
        assert bool(advice.bus.route("r").lag) == is_behind
        advice.run("route delete r --yes")
    advice.topics("in.new", busy=["in.new"])
    (undo,) = printed_commands(advice.run("changes r -n 1"), "route")
    advice.follow(undo)
    read = filter(advice.bus.route("r").reads, advice.busy)
    assert advice.stored("out") == advice.count(*read, where=lambda n: n % 2)


def test_the_undo_of_a_seek_forward_loses_nothing_and_repeats_only_what_it_says(advice):
    advice.topics("eu", "us", "out", busy=["eu", "us"])
    advice.run("route set r -t eu -t us --to out")
    advice.wait()
    with advice.routes_stopped():
        skipped = advice.publish("eu", 5) + advice.publish("us", 5)
        advice.run("route seek r --to latest --yes")
    listed = advice.run("changes r -n 1")
    assert "records that were copied since are copied again" in listed.out
    (undo,) = printed_commands(listed, "route")
    assert "up to 14 records to read; in all, it now has 0. It copies 4 records a second" in advice.follow(
        undo
    )
    since = range(skipped[-1] + 1, skipped[-1] + 5)
    assert advice.stored("out") == advice.count("eu", "us") + Counter(since)


def test_an_undo_says_what_retention_has_removed_meanwhile(advice, caplog):
    advice.topics("in", retention_ms=600_000)
    advice.topics("out")
    advice.run("route set r -t in --to out")
    with advice.routes_stopped():
        advice.publish("in", 5)
        advice.run("route delete r --yes")
    advice.wait(3_600)
    kept = advice.publish("in")
    advice.follow(printed_commands(advice.run("changes r -n 1"), "route"))
    assert caplog.messages == ["route r: retention has already removed 5 records from the position on"]
    assert advice.stored("out") == Counter(kept)


@pytest.mark.parametrize("line", ["route set new -t in --to out --start", "route seek r --yes --to"])
def test_a_wrong_position_changes_no_route(advice, line):
    advice.topics("in", "out")
    advice.run("route set r -t in --to out")
    advice.publish("in")
    position, before = advice.bus.changes("r")[0].position, advice.bus.routes()
    topic_id, _ = position.topics["in"]
    for wrong, status, message in [
        (str(position).rpartition(":")[0], 2, "no whole position"),
        (replace(position, history="ab"), 1, "another cluster"),
        (replace(position, topics={"out": (topic_id + 1, (0, 0))}), 1, "only in other topics"),
        (replace(position, topics={"in": (topic_id, (99, 99))}), 1, "99"),
    ]:
        assert message in advice.run(f"{line} {wrong}", status=status).err
    assert advice.bus.routes() == before


@pytest.mark.parametrize("limit", [{"retention_ms": 3_600_000}, {"retention_bytes": 1_000}])
@pytest.mark.parametrize("source_expires", [False, True])
def test_the_start_that_a_refused_repair_prints_is_still_safe_minutes_later(advice, limit, source_expires):
    advice.topics("in", partitions=1, retention_ms=7_200_000 * source_expires, busy=["in"])
    advice.topics("out", partitions=1, **limit)
    advice.run(f"route set r -t in {NARROW}")
    for _ in range(75):
        advice.wait(120)
    advice.run("route set r -t in --to out")
    refused = advice.run("route repair r --from earliest --yes", status=1)
    (repair,) = printed_commands(refused, "route repair")
    oldest = min(advice.stored("out"))
    advice.run(f"route set r -t in {NARROW}")  # The target goes on filling at its former rate.
    for _ in range(3):
        advice.wait(120)
    assert oldest not in advice.stored("out")
    advice.run("route set r -t in --to out")
    advice.bus.change_topic("out", retention_bytes=0)
    advice.follow(repair, seconds=1)
    # The start spares ten minutes, in which the source got ten records.
    stored = advice.stored("out")
    assert set(stored.values()) == {1}
    assert set(stored) >= {n for n in advice.published["in"] if n > oldest + 12}


@pytest.mark.parametrize("topic", ["out", "in"])
def test_a_repair_says_that_withdrawn_records_return_and_the_advice_removes_them(advice, caplog, topic):
    advice.topics("in", "out", busy=["in"])
    advice.run(f"route set r -t in {NARROW}")
    advice.wait()
    garbage = advice.publish("in", bad=True)
    withdraw = f"withdraw {topic} --from earliest --to latest --where 'has(json.bad)' --save"
    advice.follow(f"{withdraw} first")
    (repair,) = correct(advice, "route set", "in")
    warning, returns = "repeat that withdrawal after the repair", topic == "out"
    assert (warning in advice.run(f"{repair} --dry-run").out) == returns
    done = advice.run(repair, answer=True)
    assert [warning in each for each in (*done.questions, done.out, caplog.text)] == [returns] * 3
    if returns:
        assert advice.stored("out") == advice.count("in")
        assert warning not in advice.run(f"{repair} --dry-run").out
        advice.follow(f"{withdraw} second")
    assert advice.stored("out") == advice.count("in", where=lambda n: n not in garbage)


def test_a_withdrawal_before_the_start_of_a_repair_is_not_mentioned(advice):
    advice.topics("in", "out")
    advice.run("route set r -t in --to out")
    advice.publish("in")
    advice.run(f"route set r -t in {NARROW}")
    advice.publish("in")
    advice.run("withdraw out --from earliest --to latest --where 'json.n == 0' --save first --yes")
    assert "withdr" not in advice.follow(correct(advice, "route set", "in"))
    assert advice.stored("out") == advice.count("in", where=bool)


def test_the_seek_that_a_compacted_target_gets_instead_of_a_repair_fills_it(advice):
    advice.topics("in", busy=["in"])
    advice.topics("out", compact_after_ms=1_000)
    advice.run(f"route set r -t in {NARROW}")
    advice.publish("in")
    (repair,) = correct(advice, "route set", "in")
    advice.follow(printed_commands(advice.run(f"{repair} --yes", status=1), "route seek"))
    advice.bus.compact_topic("out")
    assert advice.stored("out").keys() == advice.count("in").keys()


@pytest.mark.parametrize("start", ["printed", "a time"])
@pytest.mark.parametrize("heading", ["Repairing a route", "Copy everything again"])
def test_the_recipes_of_the_manual_fill_the_target(advice, heading, start):
    advice.topics("in", "out", busy=["in"])
    advice.run(f"route set r -t in {NARROW}")
    advice.wait()
    (repair,) = correct(advice, "route set", "in")
    position = repair.split()[-1] if start == "printed" else advice.bus.changes("in")[0].time.isoformat()
    if "again" in heading:
        advice.busy.clear()  # The seek doubles all that is copied before it.
    copied = advice.stored("out")
    advice.follow(recipe("build/routes.md", heading, ROUTE="r", POSITION=position))
    assert copied
    assert advice.stored("out") == advice.count("in") + (copied if "again" in heading else Counter())


@pytest.mark.parametrize("printer", ["doctor", "apply"])
def test_the_advice_for_doubled_routes_ends_the_doubling_and_loses_nothing(advice, tmp_path, printer):
    advice.topics("in", "out", busy=["in"])
    advice.run("route set old -t in --to out")
    with advice.routes_stopped():
        backlog = advice.publish("in")
        if printer == "apply":
            (tmp_path / "bus.toml").write_text("[routes.new]\ntopics = ['in']\nto = 'out'\n")
            printed = advice.run("apply bus.toml --yes")
        else:
            advice.run("route set new -t in --to out")
            printed = advice.run("doctor", status=3)
    (wait,), (delete,) = (printed_commands(printed, f"route {verb}") for verb in ("wait", "delete"))
    advice.follow([wait, delete])
    doubled = Counter(advice.published["in"][len(backlog) : -2])
    assert advice.stored("out") == advice.count("in") + doubled


@pytest.mark.parametrize("printer", ["doctor", "route describe r"])
@pytest.mark.parametrize("option", ["", "--dead-letter dead"])
def test_the_advice_for_a_failing_route_copies_each_failed_record_once(advice, printer, option):
    advice.topics("in", "out", "dead", "other", "unrelated", busy=["in"])
    advice.run("route set other -t other --to unrelated --where json.absent --dead-letter dead")
    advice.publish("other")
    advice.run(f"route set r -t in --to out --where 'json.odd || json.absent' {option}")
    advice.wait()
    advice.wait(0)
    printed = advice.run(printer, status=3 if printer == "doctor" else 0)
    advice.run(f"route set r -t in --to out {option} --yes")
    advice.run("route set other -t other --to unrelated --dead-letter dead --yes")
    found = printed_commands(
        printed, "dead-letter redrive dead --group _route/r" if option else "route repair"
    )
    advice.follow(found[0].replace("TIME", "2026-01-01T00:00:00Z"))
    assert (advice.stored("out"), advice.stored("unrelated")) == (advice.count("in"), {})


def test_the_repair_that_a_seek_recommends_copies_only_what_the_target_lacks(advice):
    advice.topics("in", "out", busy=["in"])
    advice.publish("in")
    advice.run("route set r -t in --to out")
    advice.wait()
    (question,) = advice.run("route seek r --to earliest", answer=False, status=1).questions
    advice.follow(printed_commands(question, "route repair")[0].replace("POSITION", "earliest"))
    assert advice.stored("out") == advice.count("in")


@pytest.mark.parametrize("printer", ["changes route:r -n 1", "topic delete out --yes"])
def test_the_advised_deletion_of_a_route_keeps_its_copies_and_makes_no_more(advice, printer):
    advice.topics("in", "out", "kept", busy=["in"])
    advice.run("route set other -t in --to kept")
    advice.run("route set r -t in --to out")
    advice.follow(printed_commands(advice.run(printer, status=int("delete" in printer)), "route delete"))
    assert advice.stored("out") == Counter(advice.published["in"][:-2])
    assert advice.stored("kept") == advice.count("in")


def test_the_undo_of_a_changed_route_applies_the_former_condition_to_later_records(advice):
    advice.topics("in", "out", busy=["in"])
    advice.run("route set r -t in --to out --where json.odd")
    advice.run("route set r -t in --to out --where '!json.odd' --yes")
    advice.follow(printed_commands(advice.run("changes route:r -n 1"), "route set"))
    assert advice.stored("out") == Counter([0, 3])


@pytest.mark.parametrize("target", ["operator.{json.operator}", "operator.*"])
async def test_a_target_that_depends_on_the_record_is_refused_with_the_way_out(client, test, target):
    await client.create_topic("events")
    with pytest.raises(InvalidArgumentError, match=r"one fixed target.*set a route for each target"):
        await client.set_route("r", "events", to=target)

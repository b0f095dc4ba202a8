"""The printed ways back for a group miss no record, and repeat only what they must, under traffic."""

import json
import re
from collections import Counter

import pytest

import holdfast
from holdfast.errors import GroupConflictError, UnavailableError
from holdfast.text.advice import pause_advice
from holdfast.text.printed_commands import find_commands
from tests.support.advice import printed_commands

TOPICS = "eu", "us"


@pytest.fixture
def shop(advice):
    """Give a group of two busy topics, which has handled some records and has others waiting."""
    advice.topics(*TOPICS, busy=TOPICS)
    advice.run("group create g -t eu -t us")
    advice.wait(0)
    advice.received("g")
    advice.wait(0)
    return advice


def way_back(shop, printer, printed):
    if printer == "changes":
        return printed_commands(shop.run("changes group:g -n 1"), "group")
    return printed_commands(printed, "group")


@pytest.mark.parametrize("printer", ["the command", "changes"])
@pytest.mark.parametrize(
    "mistake",
    [
        "seek g --to latest",
        "seek g --to earliest",
        "seek g --to now",
        "seek g --to latest -t eu --partition 1",
    ],
)
def test_the_way_back_gives_each_record_once_if_no_worker_ran(shop, mistake, printer):
    printed = shop.run(f"group {mistake} --yes")
    shop.follow(way_back(shop, printer, printed))
    assert shop.received("g") == shop.count(*TOPICS)


@pytest.mark.parametrize("printer", ["the command", "changes"])
def test_the_way_back_from_one_topic_repeats_only_what_the_order_needs(shop, printer):
    printed = shop.run("group seek g --to latest -t eu --yes")
    *_, behind_skipped = shop.publish("eu")  # Only the last of them shares a partition with skipped records.
    shop.publish("us")
    shop.received("g")
    assert "repeats 1 settled record (1 to keep the order)" in shop.follow(way_back(shop, printer, printed))
    assert shop.received("g") == shop.count(*TOPICS) + Counter([behind_skipped])


def test_the_present_position_repeats_only_what_was_handled_since(shop):
    printed = shop.run("group describe g")
    before = shop.count(*TOPICS) - Counter(n for topic in TOPICS for n in shop.published[topic][-2:])
    shop.wait()
    repeated = shop.received("g") - before
    shop.follow(printed_commands(printed, "group seek"))
    assert repeated.total() == 8
    assert shop.received("g") == shop.count(*TOPICS) + repeated


@pytest.mark.parametrize("printer", ["the command", "changes"])
def test_the_way_back_from_a_filter_brings_what_it_skipped(shop, printer):
    before = shop.received("g")
    printed = shop.run("group update g --where json.odd --yes")
    shop.wait()
    passed = shop.received("g") - before
    commands = way_back(shop, printer, printed)
    shop.follow(commands if printer == "changes" else ["group update g --where none", *commands])
    assert passed.total() == 2
    assert shop.received("g") == shop.count(*TOPICS) + passed


@pytest.mark.parametrize("printer", ["group retries", "the worker's log"])
@pytest.mark.parametrize("replay", ["", "fix"])
def test_the_command_for_a_parked_record_delivers_it_again_and_no_other(advice, caplog, printer, replay):
    caplog.set_level("INFO", "holdfast")
    advice.topics("eu")
    parked, *_ = old = advice.publish("eu")
    calls = Counter()

    @advice.bus.subscriber("eu", group="g", ordering="key", on_replay="run")
    async def park_once(record: holdfast.Record):
        call = json.loads(record.value)["n"], record.replay or ""
        calls[call] += 1
        if call == (parked, replay) and calls[call] == 1:
            raise holdfast.ParkRecord

    advice.wait()
    if replay:
        advice.run(f"group replay start {replay} --group g --from earliest")
    advice.busy += ["eu"]
    advice.wait()
    scope = f"--replay {replay}" if replay else ""
    printed = advice.run(f"group retries g {scope}") if printer == "group retries" else caplog.text
    advice.follow(printed_commands(printed, "group re")[0])
    advice.test.advance(60)
    once = [(n, "") for n in advice.published["eu"]] + [(n, replay) for n in old if replay]
    assert calls == Counter([*once, (parked, replay)])


@pytest.mark.parametrize("printer", ["the command", "changes"])
def test_the_undo_of_a_deletion_gives_each_record_once(shop, printer):
    shop.wait()  # A caller of Receive counts as a member for some seconds.
    printed = shop.run("group delete g --yes")
    shop.follow(way_back(shop, printer, printed))
    assert shop.received("g") == shop.count(*TOPICS)


def test_the_undo_of_a_new_group_leaves_the_records_and_the_other_group(shop):
    shop.run("group create wrong -t eu")
    shop.follow(printed_commands(shop.run("changes group:wrong -n 1"), "group delete"))
    assert [each.name for each in shop.bus.groups()] == ["g"]
    assert shop.received("g") == shop.count(*TOPICS)


@pytest.mark.parametrize(
    "printer",
    [
        "changes -n 1",
        "group delete g --yes",
        "group replay start other --group g --from earliest",
        "group replay start fix --group g --from now",
    ],
)
def test_the_advised_cancellation_ends_a_replay_and_leaves_the_live_records(shop, printer):
    shop.wait()
    shop.run("group replay start fix --group g --from earliest")
    printed = shop.run(printer, status=int(printer.startswith("group")))
    shop.follow(printed_commands(printed, "group replay cancel"))
    assert shop.received("g") == shop.count(*TOPICS)


@pytest.mark.parametrize("verb", ["retry", "dead-letter", "discard"])
@pytest.mark.parametrize("printer", ["group retries g", "group restore g -t eu -p 0 -o 0"])
def test_the_hint_for_a_waiting_record_acts_on_that_record_alone(advice, printer, verb):
    advice.topics("eu", "dead", partitions=1, busy=["eu"])
    calls = Counter()

    @advice.bus.subscriber(
        "eu", group="g", dead_letter="dead", retry=holdfast.Retry(initial=3600, maximum=3600)
    )
    async def fail_once(record: holdfast.Record):
        calls[n := json.loads(record.value)["n"]] += 1
        if (n, calls[n]) == (0, 1):
            raise ValueError

    advice.wait()
    (hint,) = printed_commands(advice.run(printer), "group retry")
    advice.follow(hint.replace(" retry ", f" {verb} ").replace("PLACE", "'eu[0]@0'"))
    assert calls == advice.count("eu") + Counter([0] if verb == "retry" else [])
    assert advice.stored("dead") == Counter([0] if verb == "dead-letter" else [])
    assert advice.bus.retries("g") == []


def start_worker(shop, **options):
    """Start a handler of the group, and return the counter of its records."""
    calls = Counter()

    @shop.bus.subscriber(list(TOPICS), group="g", **options)
    async def count(record: holdfast.Record):
        calls[json.loads(record.value)["n"]] += 1

    return calls


def test_the_advised_removal_of_a_filter_gives_a_worker_all_later_records(shop, caplog):
    shop.run("group update g --where json.odd --yes")
    calls = start_worker(shop)
    shop.wait()
    shop.follow(printed_commands(caplog.text, "group update")[0])
    later = Counter(n for topic in TOPICS for n in shop.published[topic][-2:])
    assert calls == shop.count(*TOPICS, where=lambda n: n > 3 and n % 2) | later


@pytest.mark.parametrize(
    ("options", "is_due"),
    [({"where": "json.odd"}, lambda n: n > 3 and n % 2), ({"semantics": "at_most_once"}, lambda n: True)],
    ids=["a new filter", "a deletion"],
)
def test_the_advice_of_a_refused_worker_lets_it_get_each_due_record_once(shop, options, is_due):
    calls = start_worker(shop, **options)
    with pytest.raises(GroupConflictError) as refusal:
        shop.wait()
    shop.follow(printed_commands(refusal.value.message, "group"))
    shop.test.include(*shop.bus.handlers)
    shop.wait()
    assert calls == shop.count(*TOPICS, where=is_due)


def test_the_advice_for_a_paused_partition_delivers_the_parked_record_and_those_behind_it(advice):
    advice.topics("eu", partitions=1, busy=["eu"])
    advice.run("group create g -t eu --ordering partition")
    advice.wait(0)
    (first,) = advice.bus.receive("g", 1, wait=0)
    advice.bus.settle(nacks=[holdfast.Nack(first.token, kind="park")])
    assert not advice.received("g")
    text = pause_advice("g", "eu", 0, 0, "parked")
    *_, restore = find_commands(text)
    advice.follow(text[restore.start : restore.end])
    assert advice.received("g") == advice.count("eu")


@pytest.mark.parametrize("start", ["earliest", "latest"])
def test_the_seek_for_a_recreated_group_brings_what_came_since_the_deletion(
    advice, caplog, monkeypatch, start
):
    advice.topics(*TOPICS, busy=TOPICS)
    handled = Counter()

    @advice.test.subscriber(list(TOPICS), group="g", start=start)
    async def handle(event: dict):
        handled[event["n"]] += 1

    advice.test.settle()
    advice.wait()
    before = advice.count(*TOPICS)
    (runner,) = advice.test._bus._living_runners()
    with monkeypatch.context() as frozen:
        frozen.setattr(runner.link, "turn", lambda: False)
        runner.link._broken(UnavailableError("the worker is frozen"))
        advice.wait()
        deletion = advice.run("group delete g --yes")
        advice.wait()
    advice.wait()
    (position,) = set(re.findall(r"position:[^\s'`]+", deletion.out + deletion.err))
    (seek,) = printed_commands("\n".join(caplog.messages), "group seek g --to POSITION")
    advice.wait()
    handled.clear()
    advice.follow(seek.replace("POSITION", position), seconds=0)
    unsought = Counter(n for topic in TOPICS for n in advice.published[topic][-4:-2])
    new = Counter(n for topic in TOPICS for n in advice.published[topic][-4:])
    # From "earliest", the new group has handled all records. From "latest", it has missed some, and the order
    # needs the later ones again.
    assert handled == (advice.count(*TOPICS) - before + unsought if start == "latest" else new)

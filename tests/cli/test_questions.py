"""A command that removes, skips or repeats records first says how many."""

import asyncio
from pathlib import Path
from types import SimpleNamespace

import pytest

import holdfast
from holdfast import ArchiveDamage, ArchiveGap, ArchiveReport, Client, GroupDefinition
from holdfast.cli.run import USAGE, command_tree
from holdfast.errors import FailedPreconditionError, PermissionDeniedError
from holdfast.operations import counts

#: The arguments of each command for the cluster of the fixture `shop`, and the numbers that it must say.
NUMBERS = {
    "apply": ("bus.toml", "deletes 10 records that are older"),
    "archive forget": ("orders", "gives up 4 offsets of orders"),
    "archive set": ("/archive --lost", "leaves up to 40 archived records unreadable"),
    "archive unknown": ("--delete", "deletes 2 unknown objects"),
    "consume": (
        "orders -g billing --idle 0.1",
        "takes a share of 2 waiting records and of all later ones from 1",
    ),
    "dead-letter discard": ("dead", "discards 3 dead letters"),
    "dead-letter redrive": ("dead", "redrives 3 dead letters"),
    "erase": ("k1 -t orders --keep-in '*'", "erases 1 record and 0 delayed records"),
    "group dead-letter": ("billing --last-error later", "dead-letters 2 records"),
    "group discard": ("billing --last-error later", "discards 2 records"),
    "group delete": (
        "idle",
        "leaves 7 unsettled records; a worker that creates the group again may repeat up to 3",
    ),
    "group replay cancel": ("again", "skips 10 of 10 records"),
    "group restore": ("billing --all --discard", "skips 2 parked records"),
    "group seek": (
        "billing --to latest",
        "skips 2 unsettled records (2 parked), and repeats 0 settled",
    ),
    "group update": (
        "idle --where 'json.n >= 9'",
        "7 waiting records and all later ones; it would skip 9 of the",
    ),
    "restore": ("backup --data-dir restored", "gives up 4 offsets"),
    "route delete": ("copy", "skips 0 records that the route has not read"),
    "route repair": ("copy --from earliest", "copies 0 records; 10 already in the target"),
    "route seek": ("copy --to earliest", "gives the route up to 10 records to read"),
    "route set": ("copy -t orders --to copies --where 'json.n > 5'", "it would skip 6 of the latest 10"),
    "topic delete": (
        "orders",
        "deletes 10 records; group billing has not settled 2; group idle has not settled 7",
    ),
    "topic update": ("orders --retention 1m", "deletes 10 records that are older"),
    "withdraw": (
        "orders --from earliest --to latest --where 'json.n < 4' --save saved",
        "withdraws 4 records of orders and 6 copies (4 in copies, 2 in dead)",
    ),
}
REASONS = {
    "archive repair": "it only puts records back",
    "auth token revoke": "it concerns no record",
    "cluster switch": "a switch loses no record; its question counts voters",
    "delayed cancel": "its argument names its one record",
    "recover": "only the lost brokers know the lost records; it says where its log ends",
    "schedule delete": "the published records are kept",
    "schema delete": "the records are kept",
}


def with_yes(command, words=()):
    if any("--yes" in each.opts for each in command.params):
        yield " ".join(words)
    for word, inner in getattr(command, "commands", {}).items():
        yield from with_yes(inner, (*words, word))


def test_every_command_with_yes_has_numbers_or_a_reason():
    assert sorted(with_yes(command_tree())) == sorted([*NUMBERS, *REASONS])


@pytest.fixture
def shop(commands, monkeypatch, tmp_path):
    """Of ten orders, the running group `billing` has parked two and rejected three. `idle` is at offset 3."""
    bus, test = commands.bus, commands.test
    for topic in ("orders", "copies", "dead"):
        bus.create_topic(topic, partitions=1)
    bus.set_route("copy", "orders", to="copies")
    for n in range(10):
        test.publish("orders", {"n": n}, f"k{n}")
    bus.create_group("idle", GroupDefinition(topics="orders"))
    bus.seek_group("idle", "orders", 3)
    bus.create_group("done", GroupDefinition(topics="orders"))
    bus.seek_group("done", "orders", "latest")
    bus.start_replay("again", "done", start="earliest")

    @test.subscriber("orders", group="billing", ordering="none", dead_letter="dead")
    async def bill(order: dict):
        if order["n"] in (1, 8):
            raise holdfast.ParkRecord(reason="later")
        if order["n"] in (2, 3, 4):
            raise holdfast.RejectRecord("bad")

    test.advance(90)
    monkeypatch.chdir(tmp_path)
    Path("bus.toml").write_text('topics.orders.retention = "1m"')
    return commands


def answer_with(monkeypatch, method, result):
    async def call(*_, **__):
        if isinstance(result, Exception):
            raise result
        return result

    monkeypatch.setattr(Client, method, call)


@pytest.fixture
def _stopped_after_the_question(monkeypatch):
    """Stand in for an archive, a backup and a stream, which the broker in memory lacks."""
    stop = FailedPreconditionError("the test ends here")
    damaged = SimpleNamespace(damage=(ArchiveDamage("orders", 0, 0, 4, "object", "missing"),))
    answer_with(monkeypatch, "verify_archive", ArchiveReport(9, 9, 4, damaged.damage, (damaged,)))
    answer_with(
        monkeypatch, "archive_status", SimpleNamespace(location="", topics=[SimpleNamespace(records=40)])
    )
    answer_with(monkeypatch, "unknown_archive_objects", ["a", "b"])
    for method in ("forget_archived", "set_archive", "delete_unknown_archive_objects"):
        answer_with(monkeypatch, method, stop)

    def restore(*_, on_gaps, **__):
        on_gaps([ArchiveGap("orders", 0, 0, 4, 0)])
        raise stop

    def consume(*_):
        raise stop

    monkeypatch.setattr("holdfast.backup.restoring.restore", restore)
    monkeypatch.setattr("holdfast.file_stores.targets.open_target", str)
    monkeypatch.setattr("holdfast.cli.actions.consuming.print_group", consume)


@pytest.mark.usefixtures("_stopped_after_the_question")
@pytest.mark.parametrize("command", NUMBERS)
def test_the_numbers_are_in_the_question_and_are_printed_with_yes(shop, command):
    arguments, numbers = NUMBERS[command]
    asked = shop(f"{command} {arguments}", answer=False, status=1)
    is_stopped = command.startswith(("archive", "restore", "consume"))
    done = shop(f"{command} {arguments} --yes", status=int(is_stopped))
    assert not done.questions
    if command == "apply":
        assert numbers in asked.out
        assert numbers in done.out
    else:
        assert numbers in asked.questions[0]
        assert numbers in done.err
        assert numbers not in done.out


@pytest.mark.usefixtures("_stopped_after_the_question")
def test_new_questions_are_asked_only_in_a_terminal_and_only_if_needed(shop):
    assert "it would skip 9" in shop("group update idle --where 'json.n >= 9'").err
    assert not shop("group update idle --where ' json.n >= 9'", answer=False).questions
    assert "stay skipped" in shop("group update idle --where none", answer=True).questions[0]
    dropped = shop("group update idle --topic copies", answer=False).err
    assert "leaves 7 unsettled records in topics that the group no longer reads" in dropped
    assert "redrives 1 dead letter" in shop("dead-letter redrive dead --key k2", answer=False).err
    assert "add --yes" in shop("group seek idle --to latest", status=USAGE).err


@pytest.mark.usefixtures("_stopped_after_the_question")
def test_consume_takes_no_records_of_running_or_stopped_workers_unasked(shop):
    for group in ("billing", "idle"):
        assert "add --yes" in shop(f"consume orders -g {group}", status=USAGE).err
        assert "the test ends here" in shop(f"consume orders -g {group} --yes", status=1).err
    (question,) = shop("consume orders -g idle", answer=False, status=1).questions
    assert "takes 7 waiting records and all later ones from the workers of group idle" in question
    assert "the test ends here" in shop("consume orders -g new", status=1).err


def test_the_removal_of_a_filter_gives_no_advice_to_correct_it(shop):
    assert "correct the filter" in shop("group update idle --where 'json.n >= 9'").err
    removed = shop("group update idle --where none").err
    assert "to return to the present position: holdfast group seek idle" in removed


def test_a_route_asks_only_in_a_terminal_and_only_for_another_filter(shop):
    line = "route set copy -t orders --to copies"
    assert "it would skip 6" in shop(f"{line} --where 'json.n > 5'").err
    assert not shop(f"{line} --where 'json.n > 5'", answer=False).questions
    assert not shop("route set new -t orders --to dead --where 'json.n > 5'", answer=False).questions
    assert "removes the filter" in shop(line, answer=False, status=1).questions[0]


def test_a_filters_count_says_if_it_is_a_sample(shop, monkeypatch):
    assert "sample" not in shop("group update idle --where 'json.n > 5'").err
    monkeypatch.setattr(counts, "_SAMPLE", 4)
    said = shop("group update idle --where 'json.n > 6'").err
    assert "skip 1 of the latest 4 records, which are only a sample of all 10" in said


@pytest.mark.parametrize(
    ("group", "window", "count"),
    [("idle", "earliest", 3), ("idle", "1 --to 2", 1), ("billing", "earliest -t 'ord*'", 8)],
)
def test_a_named_replay_first_says_how_many_records_it_repeats(shop, group, window, count):
    assert f"repeats up to {count} settled" in shop(f"group replay start r -g {group} --from {window}").err
    assert shop.bus.replay_info("r").total == count


def test_an_earlier_compaction_is_counted_and_stops_no_script(shop):
    shop.bus.change_topic("orders", compact_after_ms=86_400_000)
    Path("bus.toml").write_text('topics.orders.compact_after = "1h"')
    numbers = "deletes replaced records sooner, among 10 records"
    assert numbers in shop("apply bus.toml --check", status=1).out
    assert numbers in shop("topic update orders --compact-after 1h", answer=False, status=1).questions[0]
    assert numbers in shop("topic update orders --compact-after 1h").err


def test_a_topics_deletion_names_the_groups_that_it_did_not_count(shop, monkeypatch):
    monkeypatch.setattr(counts, "_MAX_LISTED", 1)
    assert "2 more groups was not counted" in shop("topic delete orders --yes").err


def test_a_seek_counts_only_the_parked_records_that_it_passes(shop):
    (question,) = shop("group seek billing -t orders --to 5", answer=False, status=1).questions
    assert "(1 parked)" in question


def test_a_count_that_lacks_a_grant_stops_no_command(shop, monkeypatch):
    answer_with(monkeypatch, "topic", PermissionDeniedError("no grant on orders"))
    assert "could not be counted: no grant" in shop("group seek idle --to earliest --yes").err
    assert shop.bus.lag("idle")[0].floor == 0


def test_only_a_counted_loss_stops_a_script_that_updates_a_topic(shop, monkeypatch):
    async def too_slow(*_):
        raise TimeoutError

    assert "add --yes" in shop("topic update orders --retention 1m", status=USAGE).err
    monkeypatch.setattr(counts, "of_topic_change", too_slow)
    assert shop("topic update orders --retention 1m", answer=False, status=1).questions
    assert "could not be counted" in shop("topic update orders --retention 1m").err
    assert shop.bus.topic("orders").retention_ms == 60_000


def test_a_slow_count_gives_way_to_an_upper_bound(shop, monkeypatch):
    erase = Client.erase

    async def slow_dry_run(*given, dry_run, **options):
        return await (asyncio.Event().wait() if dry_run else erase(*given, **options))

    timeout = asyncio.timeout
    at_once = SimpleNamespace(timeout=lambda limit: timeout(0 if limit == counts.PATIENCE_SECONDS else None))
    monkeypatch.setattr(counts, "asyncio", at_once)
    monkeypatch.setattr(Client, "erase", slow_dry_run)
    done = shop("erase k1 -t orders --keep-in '*' --yes")
    assert "among 10 records" in done.err
    assert "erased 1 record" in done.out


@pytest.mark.parametrize(
    ("file", "numbers"),
    [
        ('groups.renamed.topics = ["orders"]', "gives the group 10 old records"),
        ('groups.renamed = {topics = ["orders"], start = "2001-01-01"}', "gives the group 10 old records"),
        ('topics.orders.compact_after = "1h"', "among 10 records"),
        ('topics.orders.retention = "1d"', "deletes 0 records"),
        ('groups.idle = {topics = ["orders"], where = "json.n > 5"}', "it would skip 6 of the latest 10"),
        ('routes.copy = {topics = ["orders"], to = "copies", where = "json.n > 5"}', "it would skip 6 of"),
        ('routes.more = {topics = ["copies"], to = "dead"}', "skips the 10 records that copies already has"),
    ],
)
def test_the_plan_of_apply_has_the_numbers(shop, file, numbers):
    Path("bus.toml").write_text(file)
    assert numbers in shop("apply bus.toml --check", status=1).out


def test_a_plan_promises_no_records_that_will_not_come(shop):
    Path("bus.toml").write_text('groups.late = {topics = ["orders"], start = "latest"}')
    assert "warning" not in shop("apply bus.toml --yes").out
    shop("group update idle --where 'json.n >= 9'")
    Path("bus.toml").write_text('groups.idle.topics = ["orders"]')
    assert "the records that it has skipped stay skipped" in shop("apply bus.toml --strict --yes").out


def test_a_schedule_shows_five_ticks_and_a_changed_time_zone(commands):
    commands.bus.create_topic("jobs")
    first = commands("schedule set s jobs x --cron '* 2 * * *' --timezone Europe/Berlin")
    assert "T01:00:00Z" in first.out
    assert [tick[-9:] for tick in first.err.strip().split(", ")] == [f"01:0{n}:00Z" for n in (1, 2, 3, 4)]
    assert "from Europe/Berlin to UTC" in commands("schedule set s jobs x --cron '* 2 * * *'").err
    assert "time zone" not in commands("schedule set s jobs x --cron '0 2 * * *'").err

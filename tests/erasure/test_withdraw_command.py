"""`holdfast withdraw` and its Python calls select, save and remove exactly what the preview has counted."""

import errno
import gzip
import json
import os
import re
import stat
from datetime import timedelta
from pathlib import Path

import pytest

import holdfast
from holdfast import Client, GroupDefinition
from holdfast.cli.run import INTERRUPTED, USAGE
from holdfast.common import whole_files, withdrawals
from holdfast.errors import (
    FailedPreconditionError,
    InvalidArgumentError,
    OffsetOutOfRangeError,
    UnavailableError,
)

ALL = {"start": "earliest", "end": "latest"}
LINE = "withdraw a --from earliest --to latest --where json.bad --save saved"
EVERYTHING, GOOD, BAD = list(range(10)), [0, 2, 4, 6, 8], [1, 3, 5, 7, 9]


@pytest.fixture
def shop(commands, monkeypatch, tmp_path):
    """The odd ones of ten records in `a` are bad. Routes copy them to `b`, with other keys, and on to `c`."""
    for topic in "abc":
        commands.bus.create_topic(topic, partitions=2)
    commands.bus.set_route("ab", "a", to="b", new_key="json.other")
    commands.bus.set_route("bc", "b", to="c")
    publish(commands, EVERYTHING)
    monkeypatch.chdir(tmp_path)
    return commands


def publish(shop, numbers):
    for n in numbers:
        shop.test.publish("a", {"n": n, "bad": n % 2 == 1, "other": f"o{n % 3}"}, f"k{n}")
    shop.test.settle()


def numbers(shop, topic):
    return sorted(json.loads(record.value)["n"] for record in shop.test.records(topic))


def holds(shop, wanted):
    return [numbers(shop, topic) for topic in "abc"] == [wanted] * 3


def saved(name="saved"):
    data = Path(name).read_bytes()
    lines = (gzip.decompress(data) if name.endswith(".gz") else data).splitlines()
    return [json.loads(json.loads(line)["value"])["n"] for line in lines]


def test_the_records_go_with_their_copies_and_the_file_has_only_the_records(shop):
    done = shop(f"{LINE} --yes")
    assert done.out == "withdrew 5 records of a and 10 copies (5 in b, 5 in c)\n"
    assert "holdfast import a --file saved" in done.err
    assert holds(shop, GOOD)
    assert saved() == BAD
    assert os.listdir() == ["saved"]


@pytest.mark.parametrize("name", ["saved", "saved.gz"])
def test_only_its_owner_can_read_the_file_and_the_result_says_where_bytes_stay(shop, name):
    former = os.umask(0)
    try:
        assert "until its vacuum" in shop(f"{LINE.replace('saved', name)} --yes").err
    finally:
        os.umask(former)
    assert stat.S_IMODE(Path(name).stat().st_mode) == 0o600


def test_where_names_a_withdrawal_among_the_causes_of_a_missing_record(shop):
    shop.bus.create_group("done", GroupDefinition(topics="a"))
    shop.bus.seek_group("done", "a", "latest")
    bad = next(record for record in shop.test.records("a") if record.key == b"k1")
    shop(f"{LINE} --yes")
    record, _, group, *_ = shop(f"where a {bad.partition} {bad.offset}").out.splitlines()
    assert "a withdrawal" in record
    assert "a withdrawal" in group


def test_json_has_the_counts(shop):
    preview = json.loads(shop(f"{LINE} --dry-run --json").out)
    assert (preview["records"], preview["by_topic"], preview["file"]) == (5, dict.fromkeys("abc", 5), None)
    assert json.loads(shop(f"{LINE} --yes --json").out) == preview | {"file": "saved"}


def test_a_dry_run_a_declined_question_and_a_script_without_yes_leave_nothing(shop):
    assert "would withdraw 5 records of a and 10 copies" in shop(f"{LINE} --dry-run").out
    assert "nothing was withdrawn" in shop(LINE, answer=False, status=1).err
    assert "add --yes" in shop(LINE, status=USAGE).err
    assert holds(shop, EVERYTHING)
    assert os.listdir() == []
    shop(LINE, answer=True)
    assert holds(shop, GOOD)


def test_records_that_come_during_the_question_stay_and_later_copies_go(shop, monkeypatch):
    def answer_slowly(*_, **__):
        publish(shop, [11, 13])
        shop.bus.seek_route("bc", "earliest")
        shop.test.settle()

    monkeypatch.setattr("holdfast.cli.commands.withdraw.confirm", answer_slowly)
    assert "made 5 of the copies after the preview" in shop(f"{LINE} --yes").err
    assert numbers(shop, "a") == numbers(shop, "b") == [*GOOD, 11, 13]
    assert numbers(shop, "c") == sorted([*GOOD, 11, 13] * 2)
    assert saved() == BAD


def test_a_late_dead_letter_from_before_the_topic_was_recreated_stays(shop):
    shop.bus.create_topic("dead")
    shop.bus.delete_route("ab")
    shop.bus.delete_topic("a")
    shop.bus.create_topic("a", partitions=2)
    shop.bus.create_group("idle", GroupDefinition(topics="a", dead_letter="dead"))
    for n in EVERYTHING:
        shop.test.publish("a", {"n": 100 + n}, f"k{n}")
    preview = shop.bus.withdraw("a", **ALL, dry_run=True)

    @shop.test.subscriber("b", group="g", dead_letter="dead", start="earliest")
    async def reject(_: dict):
        raise holdfast.RejectRecord("no")

    shop.test.settle()
    assert shop.bus.apply_withdrawal(preview, save="saved").late_copies == 0
    assert numbers(shop, "dead") == EVERYTHING


def test_times_are_append_times_and_the_end_is_exclusive(shop):
    times = []
    for n in (20, 21, 22):
        shop.test.advance(60)
        times.append(shop.test.clock.now())
        shop.bus.publish("a", {"n": n, "other": "o"}, timestamp=times[0] - timedelta(days=n))
    shop.test.settle()
    assert shop.bus.withdraw("a", start="-90s", end=times[2], save="saved").by_topic == dict.fromkeys(
        "abc", 1
    )
    assert holds(shop, [*EVERYTHING, 20, 22])


@pytest.mark.parametrize(
    ("arguments", "status", "message"),
    [
        ("a --to latest --save f", USAGE, "--from"),
        ("a --from earliest --save f", USAGE, "--to"),
        ("a --from earliest --to latest", USAGE, "give --save"),
        ("a --from '' --to latest --save f", USAGE, "--from"),
        ("a --from earliest --to latest --where ' ' --save f", USAGE, "it is empty"),
        ("a --from earliest --to latest --where 'json.n >' --save f", 1, "INVALID_ARGUMENT"),
        ("a --from 2001-01-02 --to 2001-01-01 --save f", 1, "must be before its end"),
        ("a --from latest --to earliest --save f", 1, "must be before its end"),
        ("a --from earliest --to 2999-01-01 --save f", 1, "in the future"),
        ("a --from 2999-01-01 --to latest --save f", 1, "is in the future; check its time zone ["),
        ("a --from 0 --to 1700000000 --save f", 1, "not an offset"),
        ("a --from earliest --to cut:ab:5 --save f", 1, "history"),
        ("a --from earliest --to latest --save missing/f", 1, "no such folder"),
        ("a --from earliest --to latest --save -", 1, "the name of a file"),
        ("typo --from earliest --to latest --save f", 1, "typo"),
        ("'*' --from earliest --to latest --save f", 1, "*"),
        ("holdfast.audit --from earliest --to latest --save f", 1, "holdfast.audit"),
        ("a --from earliest --to latest --save .", 1, "the name of a file"),
        ("a --from earliest --to latest --save ..", 1, "never overwritten"),
    ],
)
def test_bad_input_changes_nothing(shop, arguments, status, message):
    assert message in shop(f"withdraw {arguments} --yes", status=status).err
    assert holds(shop, EVERYTHING)
    assert os.listdir() == []


def test_python_refuses_a_missing_end_or_file_an_empty_condition_and_a_used_result(shop):
    first = shop.bus.cut()
    publish(shop, [10])
    for wrong in ({"end": None}, {"save": None}, {"where": ""}, {"start": shop.bus.cut(), "end": first}):
        with pytest.raises(InvalidArgumentError):
            shop.bus.withdraw("a", **ALL | {"save": "saved"} | wrong)
    done = shop.bus.withdraw("a", start=first, end="latest", save="saved")
    with pytest.raises(InvalidArgumentError, match="dry_run"):
        shop.bus.apply_withdrawal(done, save="other")
    assert holds(shop, EVERYTHING)


def test_a_route_that_was_too_wide_is_withdrawn_from_its_target(shop):
    assert "5 records of b and 5 copies (5 in c)" in shop(f"{LINE.replace(' a ', ' b ')} --yes").out
    assert [numbers(shop, topic) for topic in "abc"] == [EVERYTHING, GOOD, GOOD]
    assert sorted(saved()) == BAD


def test_an_import_of_the_file_is_not_taken_for_a_copy_by_a_later_withdrawal(shop):
    shop(f"{LINE} --yes")
    before = shop.bus.cut()
    shop("import a --file saved")
    shop.test.settle()
    shop(f"withdraw a --from earliest --to {before} --save others --yes")
    assert holds(shop, BAD)


def test_dead_letters_and_redriven_copies_go_and_are_not_saved(shop):
    shop.bus.create_topic("dead")

    @shop.test.subscriber("a", group="g", dead_letter="dead")
    async def reject(value: dict):
        if value["n"] < 4:
            raise holdfast.RejectRecord("no")

    shop.test.settle()
    shop("dead-letter redrive dead --yes")
    shop.test.settle()
    assert "5 records of a and 16 copies (2 in a, 5 in b, 5 in c, 4 in dead)" in shop(f"{LINE} --yes").out
    assert numbers(shop, "a") == [0, 0, 2, 2, 4, 6, 8]
    assert numbers(shop, "dead") == [0, 0, 2, 2]
    assert saved() == BAD


def test_an_imported_route_header_counts_only_in_the_routes_own_target(shop):
    shop.bus.create_topic("d")
    shop.bus.set_route("ad", "a", to="d", where="json.n > 99")
    shop.test.advance(1)
    for copy in shop.test.records("b"):
        shop.bus.publish("d", copy.value, copy.key, headers=copy.headers, timestamp=copy.timestamp)
    shop(f"{LINE} --yes")
    assert holds(shop, GOOD)
    assert numbers(shop, "d") == EVERYTHING


@pytest.mark.parametrize(
    ("setting", "word", "way_out"),
    [
        ({"protected": True}, "protected", "--no-protected"),
        ({"compact_after_ms": 10**9}, "compacted", "publish"),
    ],
)
def test_a_guarded_topic_is_refused_and_a_guarded_target_is_named(shop, setting, word, way_out):
    shop.bus.change_topic("c", **setting)
    refusal = shop(f"{LINE.replace(' a ', ' c ')} --yes", status=1).err
    assert word in refusal
    assert way_out in refusal
    assert os.listdir() == []
    warning = f"any copies in c stay, because it is {word}; repeating this command later does not find them"
    assert warning in shop(f"{LINE} --yes").err
    assert [numbers(shop, topic) for topic in "abc"] == [GOOD, GOOD, EVERYTHING]


def test_the_question_follows_warnings_of_idempotency_keys_and_of_a_failing_condition(shop):
    shop.bus.change_topic("a", idempotency_ttl="none")
    assert "warning" not in shop(f"{LINE} --dry-run").err
    shop.bus.change_topic("a", idempotency_ttl_ms=60_000)
    shop.bus.publish("a", b"no JSON")
    said = shop(LINE, answer=False, status=1).err
    assert "idempotency keys stay" in said
    assert "the condition failed on 1 record" in said


def test_the_result_names_the_groups_that_had_passed_records(shop):
    for group, topic in (("idle", "a"), ("done", "c")):
        shop.bus.create_group(group, GroupDefinition(topics=topic))
    shop.bus.seek_group("done", "c", "latest")

    @shop.test.subscriber("a", group="parking", ordering="none")
    async def park_the_good_ones(value: dict):
        if not value["bad"]:
            raise holdfast.ParkRecord

    shop.test.settle()
    assert shop.bus.withdraw("a", **ALL, where="json.bad", dry_run=True).passed == {"done": 5, "parking": 5}
    _, result = shop(f"{LINE} --yes").err.split("this withdraws")
    assert "group done may have passed up to 5" in result


@pytest.mark.parametrize(
    "change",
    [
        lambda bus: bus.erase("a", "k1", keep_in="*"),
        lambda bus: bus.change_topic("a", protected=True),
        lambda bus: bus.change_topic("c", protected=True),
        lambda bus: (bus.create_topic("d"), bus.set_route("cd", "c", to="d", start="earliest")),
    ],
)
def test_an_outdated_preview_removes_and_writes_nothing(shop, change):
    preview = shop.bus.withdraw("a", **ALL, where="json.bad", dry_run=True)
    change(shop.bus)
    with pytest.raises(FailedPreconditionError):
        shop.bus.apply_withdrawal(preview, save="saved")
    assert numbers(shop, "b") == EVERYTHING
    assert os.listdir() == []


def test_a_target_that_appears_at_the_last_moment_is_named(shop, monkeypatch):
    remove = Client._remove

    async def add_a_route(bus, *given):
        await bus.create_topic("d")
        await bus.set_route("cd", "c", to="d", start="earliest")
        return await remove(bus, *given)

    monkeypatch.setattr(Client, "_remove", add_a_route)
    assert "d began to get copies during the withdrawal" in shop(f"{LINE} --yes").err


def test_a_cut_that_retention_has_passed_is_refused_with_advice_that_works(shop):
    cut, time = shop.bus.cut(), shop.test.clock.now() + timedelta(seconds=1)
    shop.test.advance(2)
    publish(shop, [11])
    shop.bus.change_topic("c", retention_ms=60_000)
    shop.test.advance(600)
    with pytest.raises(OffsetOutOfRangeError, match="start the window at a time"):
        shop.bus.withdraw("a", start=cut, end="latest", save="saved")
    assert shop.bus.withdraw("a", start=time, end="latest", save="saved").by_topic == {"a": 1, "b": 1, "c": 0}


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_warning_names_the_topic_that_keeps_copies_of_vanished_copies(shop, is_deleted):
    if is_deleted:
        shop.bus.delete_route("ab")
        shop.bus.delete_topic("b")
    else:
        shop.bus.change_topic("b", retention_ms=60_000)
        shop.test.advance(600)
    assert re.search("c keeps at least 5 records .* withdraw from c too", shop(f"{LINE} --yes").err)
    assert [numbers(shop, topic) for topic in "ac"] == [GOOD, EVERYTHING]
    shop(f"{LINE.replace(' a ', ' c ')}-too --yes")
    assert numbers(shop, "c") == GOOD


def test_a_record_that_is_rejected_after_its_withdrawal_makes_no_dead_letter(shop):
    shop.bus.create_topic("dead")
    shop.bus.create_group("g", GroupDefinition(topics="a", ordering="none", dead_letter="dead"))
    held = shop.bus.receive("g", 10)
    shop(f"{LINE} --yes")
    shop.bus.settle([], nacks=[holdfast.Nack(each.token, kind="reject") for each in held])
    assert numbers(shop, "dead") == GOOD


def test_a_withdrawn_parked_record_is_neither_listed_nor_stuck_while_no_worker_runs(shop):
    shop.bus.create_group("g", GroupDefinition(topics="a", ordering="none"))
    held = shop.bus.receive("g", 10)
    shop.bus.settle([], nacks=[holdfast.Nack(each.token, kind="reject") for each in held])
    good = sorted(
        (it.partition, it.offset) for it in shop.test.records("a") if not json.loads(it.value)["bad"]
    )
    assert len(shop.bus.stuck_records("g")) == 10
    shop(f"{LINE} --yes")
    assert sorted((it.partition, it.offset) for it in shop.bus.stuck_records("g")) == good
    assert sorted((it.partition, it.offset) for it in shop.bus.retries("g")) == good


def test_too_many_records_are_refused_before_the_file(shop, monkeypatch):
    monkeypatch.setattr(withdrawals, "MAX_BLOCKS", 2)
    assert "shorter windows" in shop(f"{LINE} --yes", status=1).err
    assert os.listdir() == []


def test_the_file_and_its_name_are_on_disk_before_the_request(shop, monkeypatch):
    steps, fsync, remove = [], os.fsync, Client._remove

    def flush(descriptor):
        steps.append("folder" if stat.S_ISDIR(os.fstat(descriptor).st_mode) else os.fstat(descriptor).st_size)
        fsync(descriptor)

    monkeypatch.setattr(whole_files, "flush_file", flush)
    monkeypatch.setattr("holdfast.common.flushing.flush_file", flush)
    monkeypatch.setattr(Client, "_remove", lambda *given: steps.append("request") or remove(*given))
    shop(f"{LINE} --yes")
    assert steps == [Path("saved").stat().st_size, "folder", "request"]


def test_a_full_disk_removes_nothing(shop, monkeypatch):
    def fail(_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(whole_files, "flush_file", fail)
    assert "saved: No space left on device; nothing was withdrawn" in shop(f"{LINE} --yes", status=1).err
    assert holds(shop, EVERYTHING)
    assert os.listdir() == []


@pytest.mark.parametrize("name", ["saved", "saved.gz"])
def test_a_repeat_takes_over_only_a_file_with_exactly_its_records(shop, monkeypatch, name):
    async def fail(*_):
        raise UnavailableError("no broker answers")

    line = f"{LINE.replace('saved', name)} --yes"
    with monkeypatch.context() as patch:
        patch.setattr(Client, "_remove", fail)
        assert f"keep {name}" in shop(line, status=1).err
    before = Path(name).read_bytes()
    for other in ("json.n == 1", "json.n > 0"):
        assert "never overwritten" in shop(line.replace("json.bad", f"'{other}'"), status=1).err
    Path("cut" + name).write_bytes(before[:-9])
    assert "never overwritten" in shop(line.replace(name, "cut" + name), status=1).err
    assert holds(shop, EVERYTHING)
    shop(line)
    assert holds(shop, GOOD)
    assert re.search(f"{name} is unchanged.*keep it", shop(line).err)
    assert Path(name).read_bytes() == before
    assert saved(name) == BAD


def test_ctrl_c_at_the_question_leaves_no_file(shop, monkeypatch):
    def interrupt(*_, **__):
        raise KeyboardInterrupt

    monkeypatch.setattr("holdfast.cli.commands.withdraw.confirm", interrupt)
    shop(f"{LINE} --yes", status=INTERRUPTED)
    assert os.listdir() == []


@pytest.mark.parametrize("line", [LINE, "erase k1 --topic a --keep-in ?"])
def test_a_removal_names_the_groups_that_may_still_handle_the_records(shop, line):
    for name in ("busy", "idle"):
        shop.bus.create_group(name, GroupDefinition(topics="a", ordering="none"))
    held = shop.bus.receive("busy", 10)
    place = "{}[{}]@{}".format(*held[-1].record[:3])
    assert "holds it, and may not have begun it" in shop(f"where {place}").out
    done = shop(f"{line} --yes")
    assert "group busy may still handle records" in done.out + done.err
    assert "idle" not in done.out + done.err

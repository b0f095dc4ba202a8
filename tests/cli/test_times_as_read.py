"""A command that removes, skips or repeats records by time says how it has read the time."""

import time

import pytest

from holdfast.cli.framework import session
from holdfast.cli.run import command_tree, run
from holdfast.errors import UnavailableError

#: The arguments of each command, where {} is a time.
TELLING = {
    "consume": "t -g g --from {}",
    "dead-letter discard": "t --since {} --until {} --yes",
    "dead-letter redrive": "t --since {} --until {} --yes",
    "group create": "g -t t --start {}",
    "group replay start": "r --group g --from {} --to {}",
    "group seek": "g --to {} --yes",
    "group update": "g --start {}",
    "push": "t http://127.0.0.1:1/ -g g --secret-file secret --from {}",
    "restore": "no-backup --data-dir restored --time {}",
    "route repair": "r --from {} --yes",
    "route seek": "r --to {} --yes",
    "route set": "r -t t --to u --start {}",
    "withdraw": "t --from {} --to {} --dry-run",
}
#: These commands only read, or their time selects no records.
OTHERS = {"replay", "export", "where", "schema check", "dead-letter list", "publish", "auth token create"}


@pytest.fixture
def said(monkeypatch, capsys, tmp_path):
    """Return a function that runs a command in a zone, without a broker, and returns its standard error."""

    def refuse(*_):
        raise UnavailableError("no broker")

    def in_zone(zone, words, arguments, text):
        with monkeypatch.context() as patch:
            patch.setenv("TZ", zone)
            time.tzset()
            run([*words.split(), *(text if word == "{}" else word for word in arguments.split())])
        time.tzset()
        printed = capsys.readouterr()
        assert not printed.out
        return printed.err

    monkeypatch.chdir(tmp_path)
    (tmp_path / "secret").write_text("whsec_" + "A" * 32)
    monkeypatch.setattr(session, "with_client", refuse)
    return in_zone


def test_each_command_with_a_time_is_listed():
    def with_times(command, words=()):
        if any(each.metavar in ("TIME", "POSITION") for each in command.params):
            yield " ".join(words)
        for word, inner in getattr(command, "commands", {}).items():
            yield from with_times(inner, (*words, word))

    assert set(with_times(command_tree())) - OTHERS == set(TELLING)


@pytest.mark.parametrize("words", TELLING)
def test_a_time_without_a_zone_is_shown_with_a_warning(said, words):
    printed, times = said("EST5", words, TELLING[words], "2026-01-30 07:14"), TELLING[words].count("{}")
    assert printed.count(" is read as 2026-01-30T07:14:00Z\n") == times
    assert printed.count("this machine's zone, write 2026-01-30T07:14:00-05:00\n") == times


@pytest.mark.parametrize(
    ("zone", "text", "warns"),
    [
        ("UTC0", "2026-01-30 07:14", False),
        ("EST5", "2026-01-30 02:14-05:00", False),
        ("EST5", "15m", False),
        ("EST5", "yesterday", True),
        ("EST5", "30.1.2026", True),
        ("GMT0BST,M3.5.0/1,M10.5.0", "2026-01-30 07:14", False),
        ("GMT0BST,M3.5.0/1,M10.5.0", "2026-07-30 07:14", True),
        ("CET-1", "0001-01-01", False),
    ],
)
def test_only_a_time_that_could_mean_another_moment_is_worth_a_warning(said, zone, text, warns):
    printed = said(zone, "group seek", TELLING["group seek"], text)
    assert "--to is read as " in printed
    assert ("has no time zone" in printed) == warns


@pytest.mark.parametrize(
    ("words", "arguments", "text"),
    [
        ("group seek", TELLING["group seek"], "earliest"),
        ("replay", "t --from {}", "2026-01-30"),
        ("where", "t --key k --since {}", "2026-01-30"),
        ("dead-letter list", "t --since {}", "2026-01-30"),
    ],
)
def test_other_positions_and_commands_that_only_read_say_nothing(said, words, arguments, text):
    assert said("EST5", words, arguments, text).startswith("holdfast: no broker")


@pytest.mark.parametrize("entry", ["groups.g]", "routes.r]\nto = 'u'"])
@pytest.mark.parametrize(
    ("start", "is_told", "warns"),
    [
        ("'2025-01-30 07:14'", True, True),
        ("2025-01-30T07:14:00", True, True),
        ("2025-01-30T02:14:00-05:00", True, False),
        ("'earliest'", False, False),
    ],
)
def test_apply_says_how_it_reads_a_start(commands, tmp_path, monkeypatch, entry, start, is_told, warns):
    file = tmp_path / "bus.toml"
    file.write_text(f"[topics.t]\n[topics.u]\n[{entry}\ntopics = ['t']\nstart = {start}\n")
    try:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", "EST5")
            time.tzset()
            printed = commands(f"apply {file} --yes").err
    finally:
        time.tzset()
    assert (f"{entry.partition(']')[0]}.start is read as 2025-01-30T07:14:00Z\n" in printed) == is_told
    assert ("this machine's zone, write 2025-01-30T07:14:00-05:00\n" in printed) == warns
    assert not commands(f"apply {file} --yes").err

"""Rules that hold for every command, so that a new command has to follow them too."""

import re
import shlex
import time
from datetime import timedelta

import pytest

from holdfast.cli.actions.delaying import When
from holdfast.cli.commands import auth
from holdfast.cli.framework import help_pages, session
from holdfast.cli.framework.times import parse_moment, parse_position
from holdfast.cli.run import command_tree, run
from holdfast.text.time_text import epoch_us


def walk(command, words=()):
    yield words, command
    for word, inner in getattr(command, "commands", {}).items():
        yield from walk(inner, (*words, word))


ALL = dict(walk(command_tree()))
LEAVES = {words: command for words, command in ALL.items() if not hasattr(command, "commands")}
PARAMETERS = [(words, each) for words, command in LEAVES.items() for each in command.params]


def test_every_command_takes_json():
    assert len(LEAVES) > 70
    assert {words for words, each in PARAMETERS if "--json" in each.opts} == set(LEAVES)


def test_only_the_named_command_is_built():
    for name in ALL[()].commands:
        built = dict(walk(command_tree(name)))
        assert built.keys() == {words for words in ALL if words[:1] in ((), (name,))}
        for words, command in built.items():
            assert [each.opts for each in command.params] == [each.opts for each in ALL[words].params]
    assert command_tree("--help").commands.keys() == ALL[()].commands.keys()


def test_every_value_has_a_name():
    assert [(words, each.name) for words, each in PARAMETERS if help_pages.spelling(each)[-1:] in " "] == []


def test_every_argument_and_option_is_described():
    assert [(words, each.name) for words, each in PARAMETERS if not each.help] == []


def test_help_fits_80_columns_with_whole_words_and_no_python_types(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    for words, command in ALL.items():
        ALL[()].main([*words, "--help"], prog_name="holdfast", standalone_mode=False)
        page = capsys.readouterr().out
        assert max(map(len, page.splitlines())) <= 80, words
        assert not re.search(r"<\w+[>\[]|\[\[|x[<>]=|\bNone\b|\\\[", page), words
        described = command.help.partition("Example: ")[0]
        for text in (described, *(each.help or "" for each in command.params if not each.hidden)):
            assert " ".join(text.split()) in " ".join(page.split()), words


MOST_USED = (
    "serve, up, run, publish, consume, replay, where, doctor, apply, cluster status, topic create, "
    "topic update, group describe, group update, group seek, dead-letter list, dead-letter redrive"
)
EXAMPLES = {words: found for words, command in LEAVES.items() if (found := help_pages.examples(command.help))}


def test_the_most_used_commands_have_examples():
    assert [name for name in MOST_USED.split(", ") if tuple(name.split()) not in EXAMPLES] == []


def test_each_example_is_a_valid_call_of_its_command(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("bus.toml", "holdfast.toml", "orders.csv"):
        (tmp_path / name).touch()
    for words, examples in EXAMPLES.items():
        for line in map(shlex.split, examples):
            assert line[: len(words) + 1] == ["holdfast", *words]
            LEAVES[words].make_context("x", line[len(words) + 1 :])


def test_a_narrow_terminal_shows_each_example_on_one_line(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "50")
    assert run(["publish", "--help"]) == 0
    page = capsys.readouterr().out
    assert "\n  ".join(["\nExamples:", *EXAMPLES["publish",]]) + "\n\n" in page
    assert "Example: " not in page


def test_every_timeout_takes_a_duration_or_seconds():
    timeouts = [(words, each) for words, each in PARAMETERS if each.opts[0] in ("--timeout", "--idle")]
    assert len(timeouts) > 40
    for words, option in timeouts:
        for text in ("2m", "120"):
            context = LEAVES[words].make_context("x", [option.opts[0], text], resilient_parsing=True)
            assert context.params[option.name] == 120, words


class ParsedError(BaseException):
    """Ends a command once it has accepted its options."""


#: What a command needs besides its required arguments before it looks at its times.
NEEDS = {
    ("withdraw",): ["--dry-run"],
    ("push",): ["--secret-file", __file__],
    ("publish",): ["value"],
    ("where",): ["--key", "k"],
    ("group", "create"): ["--topic", "t"],
    ("route", "set"): ["--topic", "t"],
}
TIMES = [(words, each) for words, each in PARAMETERS if re.search("TIME|POSITION", each.metavar or "")]


@pytest.mark.parametrize(("words", "option"), TIMES, ids=[" ".join([*w, o.opts[0]]) for w, o in TIMES])
def test_every_time_may_be_relative(words, option, monkeypatch):
    def stop(*_):
        raise ParsedError

    monkeypatch.setattr(session, "with_client", stop)
    monkeypatch.setattr("holdfast.file_stores.targets.open_target", stop)
    line = list(words)
    for each in LEAVES[words].params:
        if each.required and each is not option:
            line += ["x"] if each.param_type_name == "argument" else [each.opts[0], "1h"]
        line += ["--yes"] if "--yes" in each.opts else []
    for text in ("15m", "-15m", "+15m", "now"):
        with pytest.raises(ParsedError):
            ALL[()].main([*line, *NEEDS.get(words, []), option.opts[0], text], standalone_mode=False)


@pytest.mark.parametrize(("text", "minutes"), [("15m", -15), ("-15m", -15), ("+15m", 15), ("NOW", 0)])
def test_a_time_without_a_sign_is_in_the_past(text, minutes, monkeypatch):
    monkeypatch.setattr(time, "time_ns", lambda: 10**18)
    assert parse_moment(text, "-") == epoch_us(parse_position(text, "-")) == 10**15 + minutes * 60_000_000


@pytest.mark.parametrize("text", ["15m", "+15m"])
def test_a_due_time_or_an_expiry_without_a_sign_is_in_the_future(text):
    assert When.parse(None, text, None).delay == auth._parse_end(text) == timedelta(minutes=15)


def test_contexts_answer_in_json(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for line in ("add a -e 127.0.0.1:1", "use a", "remove a"):
        assert run(["context", *line.split(), "--json"]) == 0
    assert capsys.readouterr().out.splitlines() == [
        '{"name":"a","current":false,"endpoints":"127.0.0.1:1"}',
        '{"current":"a"}',
        '{"removed":"a"}',
    ]


@pytest.mark.parametrize(
    ("command", "names"),
    [
        ("route set", "--start --from --since"),
        ("replay", "--to --end --until"),
        ("dead-letter redrive", "--until --end"),
        ("dead-letter redrive", "--to"),
        ("group seek", "--to"),
        ("group seek", "--partition -p"),
        ("where", "--key -k"),
    ],
)
def test_options_with_the_same_meaning_have_the_same_names(command, names):
    leaf = LEAVES[tuple(command.split())]
    (option,) = (each for each in leaf.params if each.opts == names.split())
    for name in option.opts:
        assert "17" in str(leaf.make_context("x", [name, "17"], resilient_parsing=True).params[option.name])


@pytest.mark.parametrize("words", [each for each in LEAVES if each[-1] in ("describe", "show")], ids=" ".join)
def test_describe_and_show_are_one_command(words, capsys):
    pages = []
    for verb in ("describe", "show"):
        assert run([*words[:-1], verb, "--help"]) == 0
        pages.append(capsys.readouterr().out.partition("\n\n")[2])
    assert pages[0] == pages[1] != ""


def test_an_update_of_partitions_points_to_the_command_that_can(capsys):
    assert run(["topic", "update", "orders", "--partitions", "6", "--retention", "1d"]) == 2
    assert "`holdfast repartition start orders NEW_TOPIC --partitions 6`" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "option"), [(words, each.opts[0]) for words, each in PARAMETERS if each.metavar == "RATE"]
)
def test_every_rate_takes_a_period(words, option, capsys, monkeypatch):
    def connect(*_):
        raise KeyboardInterrupt  # The command has accepted its arguments.

    monkeypatch.setattr(session, "with_client", connect)
    more = {
        ("dead-letter", "redrive"): ["--group", "g"],
        ("group", "create"): ["--topic", "t", "--fair-by", "tenant", "--ordering", "key"],
        ("group", "replay", "start"): ["--group", "g", "--from", "earliest"],
    }.get(words, [])
    for rate, status in (("10/s", 130), ("600/m", 130), ("10/x", 2)):
        assert run([*words, "name", *more, option, rate]) == status, capsys.readouterr().err

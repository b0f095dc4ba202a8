"""No option of any command drops a value without a warning."""

from __future__ import annotations

import pytest
from typer.core import TyperOption
from typer.main import get_command

from holdfast.cli.app import app
from holdfast.cli.framework.repeated_options import warn_of_repeats
from holdfast.cli.run import FAILED, command_tree, run


def options_of(command, path=()):
    for param in command.params:
        if isinstance(param, TyperOption) and not param.is_flag:
            yield path, command, param
    for name, inner in getattr(command, "commands", {}).items():
        yield from options_of(inner, (*path, name))


def value_of(command, option, *values):
    context = command.context_class(command)
    arguments = [word for value in values for word in (option.opts[0], value)]
    return option.consume_value(context, command.make_parser(context).parse_args(arguments)[0])[0]


def test_every_option_keeps_both_values_or_takes_the_last_with_a_warning(capsys):
    tree = get_command(app)
    warn_of_repeats(tree)
    options = list(options_of(tree))
    assert len(options) > 200
    for path, command, option in options:
        if option.multiple:
            assert value_of(command, option, "1", "2") == ["1", "2"], (path, option.opts)
        else:
            assert value_of(command, option, "1", "1") == "1", (path, option.opts)
            assert not capsys.readouterr().err
            for values in ("12", "121"):
                assert value_of(command, option, *values) == values[-1], (path, option.opts)
                assert "the last value is used" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "option"),
    [
        ("vacuum --data-dir first --data-dir=second", "--data-dir"),
        ("serve --config first -c second", "--config"),
        ("--context first topic list --context second", "--context"),
    ],
)
def test_the_last_value_counts_in_any_spelling(line, option, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert run(line.split()) == FAILED
    warning, error = capsys.readouterr().err.splitlines()
    assert warning == f"warning: {option} is given more than once; the last value is used"
    assert "second" in error


def test_the_last_of_two_opposite_flags_counts(capsys):
    up = command_tree("up").commands["up"]
    assert up.make_context("up", ["--secure", "--plain"]).params["secure"] is False
    assert "--secure/--plain is given more than once" in capsys.readouterr().err

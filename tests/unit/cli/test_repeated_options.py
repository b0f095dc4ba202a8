"""No option of any command drops a value that is given a second time."""

from __future__ import annotations

import pytest
import typer
from typer.core import TyperOption

from holdfast.cli.app import app
from holdfast.cli.context_option import with_context
from holdfast.cli.repeated_options import refuse_repeats
from holdfast.cli.run import USAGE, run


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


def test_every_option_keeps_both_values_or_refuses_them():
    tree = with_context(app)
    refuse_repeats(tree)
    options = list(options_of(tree))
    assert len(options) > 200
    for path, command, option in options:
        if option.multiple:
            assert value_of(command, option, "1", "2") == ["1", "2"], (path, option.opts)
        else:
            assert value_of(command, option, "1", "1") == "1", (path, option.opts)
            with pytest.raises(typer.BadParameter, match="'1' and '2' are given"):
                value_of(command, option, "1", "2")


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("restore b --data-dir one --data-dir=two", "'--data-dir': it takes one value, but 'one' and 'two'"),
        ("import t -f one --file two", "'one' and 'two' are given"),
        ("--context one topic list --context two", "'one' and 'two' are given"),
        ("up --secure --plain --port x", "give --secure or --plain, not both"),
    ],
)
def test_the_command_line_refuses_them_in_any_spelling(line, said, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert run(line.split()) == USAGE
    assert said in capsys.readouterr().err

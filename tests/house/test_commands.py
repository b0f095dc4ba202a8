"""Every command is defined in one way: with the decorator of ``holdfast/cli/framework/command.py``."""

import re
from pathlib import Path

import holdfast.cli
from holdfast.cli.app import app
from holdfast.cli.framework.command import Command

#: What the decorator, the session and the result do for every command.
BY_HAND = re.compile(
    r"\b(?:with_client|with_unopened_client|Endpoints|Json|print_json|_TIMEOUT|if as_json)\b"
)


def functions_of(group):
    yield from (each.callback for each in group.registered_commands)
    for inner in group.registered_groups:
        yield from functions_of(inner.typer_instance)


def test_every_command_has_the_decorator():
    # The --json of `holdfast run` has its own help, because it formats a log and not a result.
    assert [each.__name__ for each in functions_of(app) if not isinstance(each, Command)] == ["run"]


def test_no_command_connects_or_chooses_its_format_by_hand():
    files = (Path(holdfast.cli.__file__).parent / "commands").glob("*.py")
    found = {(file.name, word) for file in files for word in BY_HAND.findall(file.read_text())}
    assert found == {("worker.py", "if as_json")}

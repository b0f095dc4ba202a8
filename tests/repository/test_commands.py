"""Every command is defined in one way: with the decorator of ``holdfast/cli/framework/command.py``."""

from holdfast.cli.app import app
from holdfast.cli.framework.command import Command


def functions_of(group):
    yield from (each.callback for each in group.registered_commands)
    for inner in group.registered_groups:
        yield from functions_of(inner.typer_instance)


def test_every_command_has_the_decorator():
    # The --json of `holdfast run` has its own help, because it formats a log and not a result.
    assert [each.__name__ for each in functions_of(app) if not isinstance(each, Command)] == ["run"]

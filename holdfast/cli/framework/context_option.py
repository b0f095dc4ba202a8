"""Adds ``--context`` to every command that calls brokers, so that none has to declare it."""

from __future__ import annotations

from typing import Annotated, Any

import typer
from typer.main import get_command

from holdfast.cli.framework.options import CONTEXT
from holdfast.cli.framework.repeated_options import warn_overridden


def with_context(app: typer.Typer) -> Any:
    """Return the tree of commands, with ``--context`` added to all that take ``--endpoint``."""
    tree = get_command(app)
    option = _option()
    tree.params.append(option)
    _extend(tree, option)
    return tree


def _extend(command: Any, option: Any) -> None:
    names = [param.name for param in command.params]
    if "endpoints" in names:
        command.params.insert(names.index("endpoints") + 1, option)
    for inner in getattr(command, "commands", {}).values():
        _extend(inner, option)


def _option() -> Any:
    """Make the option by declaring a command that has no other."""
    carrier = typer.Typer(add_completion=False)

    @carrier.command()
    def _carry(
        _: Annotated[
            str,
            typer.Option(
                "--context",
                metavar="NAME",
                help="Use the cluster that `holdfast context add` saved under this name.",
                callback=_remember,
                expose_value=False,
                show_default=False,
            ),
        ] = "",
    ) -> None:
        pass

    return get_command(carrier).params[0]


def _remember(name: str) -> str:
    # It may stand before the command or behind it.
    if name:
        if CONTEXT.get() not in (None, name):
            warn_overridden("--context")
        CONTEXT.set(name)
    return name

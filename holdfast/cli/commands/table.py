"""Defines ``holdfast table``, which prints the latest value of each key of a topic."""

from __future__ import annotations

from typing import Annotated

import typer

from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.options import Topic


@command(timeout=None)
def table(
    session: Session,
    topic: Topic,
    key: Annotated[
        str | None, typer.Argument(metavar="[KEY]", help="Print only this key, and fail if it has no value.")
    ] = None,
    follow: Annotated[bool, typer.Option("--follow", help="Continue with each change until Ctrl-C.")] = False,
) -> None:
    """Print the latest value of each key in a topic, sorted by key.

    With --follow, a deleted key is printed without a value.
    """
    from holdfast.cli.actions.tables import print_table_of

    session.call(lambda bus: print_table_of(bus, topic, key, follow=follow))

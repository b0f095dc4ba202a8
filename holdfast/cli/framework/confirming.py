"""Asks for confirmation before a command destroys something."""

from __future__ import annotations

import sys

import typer

from holdfast.cli.framework.options import ENDPOINTS, find_target
from holdfast.cli.output.printing import note
from holdfast.text.plain_text import plain


def confirm(yes: bool, what: str, question: str, otherwise: str, cluster: str = "") -> None:
    """Return if ``yes`` is set, or if the user at the terminal agrees.

    Args:
        what: the command's effect, for the error if there is no terminal.
        otherwise: the note for a user who declines.
        cluster: names the cluster for the question. The default is the one that the command connects to.

    Raises:
        typer.BadParameter: there is no terminal.
        typer.Exit: the user declined.
    """
    if yes:
        return
    if not sys.stdin.isatty():
        raise typer.BadParameter(f"{what}, and there is no terminal for a confirmation; add --yes.")
    if not typer.confirm(plain(f"In {cluster or _connected_cluster()}: {question}"), err=True):
        note(otherwise)
        raise typer.Exit(1)


def _connected_cluster() -> str:
    from holdfast.cli.framework.session import with_client

    endpoints = ENDPOINTS.get()
    cluster_id = with_client(endpoints, lambda bus: bus.status()).cluster_id
    return f"cluster {cluster_id} at {', '.join(find_target(endpoints)[0])}"


def check_given(text: str | None, option: str, everything: str) -> None:
    """Refuse an empty filter, which probably comes from an unset variable and would select ``everything``.

    Raises:
        typer.BadParameter: it is empty.
    """
    if text is not None and not text.strip():
        raise typer.BadParameter(
            f"it is empty; omit the option to select {everything}.", param_hint=f"'{option}'"
        )

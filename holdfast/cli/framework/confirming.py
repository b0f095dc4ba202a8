"""Asking before something is lost."""

from __future__ import annotations

import sys

import typer

from holdfast.cli.output.printing import note
from holdfast.text.plain_text import plain


def confirm(yes: bool, what: str, question: str, otherwise: str) -> None:
    """Go on when ``yes`` says so, or the person at the terminal.

    Raises:
        typer.BadParameter: there is nobody to ask.
        typer.Exit: they do not want it.
    """
    if yes:
        return
    if not sys.stdin.isatty():
        raise typer.BadParameter(f"{what}, and there is no terminal for a confirmation; add --yes.")
    if not typer.confirm(plain(question), err=True):
        note(otherwise)
        raise typer.Exit(1)


def check_given(text: str | None, option: str, everything: str) -> None:
    """Refuse an empty filter: it comes from a variable that is not set, and would mean ``everything``.

    Raises:
        typer.BadParameter: it is empty.
    """
    if text is not None and not text.strip():
        raise typer.BadParameter(
            f"it is empty; omit the option to select {everything}.", param_hint=f"'{option}'"
        )

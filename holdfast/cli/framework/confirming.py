"""Holds the rule for all questions: a command that removes, skips or repeats records first says how many."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import typer

from holdfast.cli.framework.addressing import chosen_options
from holdfast.cli.framework.command import Session
from holdfast.cli.framework.options import ENDPOINTS, find_target
from holdfast.cli.output.printing import for_pasting, note

if TYPE_CHECKING:
    from holdfast import Client


def confirm(
    yes: bool,
    what: str,
    question: str,
    otherwise: str,
    cluster: str = "",
    *,
    count: Callable[[], str] = str,
    scripts_pass: bool = False,
) -> None:
    """Say the count, and return if ``yes`` is set, or if the user at the terminal agrees.

    Args:
        what: the command's effect, for the error if there is no terminal.
        otherwise: the note for a user who declines.
        cluster: names the cluster for the question. The default is the one that the command connects to.
        count: returns a phrase such as "skips 23 records", or nothing. It is not called before a refusal.
        scripts_pass: ask only in a terminal. Without one, go on as if ``yes`` were set.

    Raises:
        typer.BadParameter: there is no terminal.
        typer.Exit: the user declined.
    """
    asks = not yes and sys.stdin.isatty()
    if not scripts_pass:
        check_confirmable(yes, what)
    numbers = count()
    if not asks:
        if numbers:
            note(f"this {numbers}")
        return
    question = f"This {numbers.removesuffix('.')}. {question}" if numbers else question
    if not typer.confirm(for_pasting(f"In {cluster or _connected_cluster()}: {question}"), err=True):
        note(otherwise)
        raise typer.Exit(1)


def check_confirmable(yes: bool, what: str) -> None:
    """Refuse a command that has neither ``--yes`` nor a terminal.

    Raises:
        typer.BadParameter: it has neither.
    """
    if not (yes or sys.stdin.isatty()):
        raise typer.BadParameter(f"{what}, and there is no terminal for a confirmation; add --yes.")


def counting(session: Session, count: Callable[[Client], Awaitable[str]]) -> Callable[[], str]:
    """Return the ``count`` for ``confirm``. If the brokers cannot count, it says so, and does not raise."""

    def run() -> str:
        from holdfast.operations.counts import try_count

        return session.call(lambda bus: try_count(count(bus)))

    return run


def _connected_cluster() -> str:
    from holdfast.cli.framework.session import with_client

    endpoints = ENDPOINTS.get()
    return cluster_in_words(with_client(endpoints, lambda bus: bus.status()).cluster_id, endpoints)


def cluster_in_words(cluster_id: str, endpoints: str) -> str:
    """Name a cluster for a question. Many clusters have the default id, so the context is named too."""
    context = chosen_options().get("--context")
    named = f" (context {context})" if context else ""
    return f"cluster {cluster_id} at {', '.join(find_target(endpoints)[0])}{named}"


def check_given(text: str | None, option: str, everything: str) -> None:
    """Refuse an empty filter, which probably comes from an unset variable and would select ``everything``.

    Raises:
        typer.BadParameter: it is empty.
    """
    if text is not None and not text.strip():
        raise typer.BadParameter(
            f"it is empty; omit the option to select {everything}.", param_hint=f"'{option}'"
        )

"""Defines ``holdfast erase``, which makes the records of keys unreadable on all brokers."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.confirming import confirm, counting
from holdfast.cli.framework.options import Yes
from holdfast.cli.framework.times import parse_seconds
from holdfast.cli.output.removals import holding_groups
from holdfast.cli.output.results import Note, Result, Text
from holdfast.errors import FailedPreconditionError
from holdfast.text.plain_text import readable
from holdfast.text.sizes import counted

if TYPE_CHECKING:
    from holdfast import Client, Erased

#: The confirmation names at most this many keys.
_SHOWN = 5


@command(timeout=None)
def erase(
    session: Session,
    keys: Annotated[list[str], typer.Argument(metavar="KEY…", help="The keys whose records are erased.")],
    topics: Annotated[
        list[str] | None,
        typer.Option("--topic", "-t", metavar="TOPIC", help="Erase from this topic. May be repeated."),
    ] = None,
    patterns: Annotated[
        list[str] | None,
        typer.Option(
            "--pattern",
            metavar="PATTERN",
            help="Erase from the topics that match this pattern, with * and ?. May be repeated.",
        ),
    ] = None,
    keep_in: Annotated[
        list[str] | None,
        typer.Option(
            "--keep-in",
            metavar="TOPIC",
            help="Let the copies and dead letters in this topic or pattern stay. May be repeated.",
        ),
    ] = None,
    yes: Yes = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would be erased, and change nothing.")
    ] = False,
    *,
    timeout: Annotated[
        float | None,
        typer.Option(
            "--timeout",
            parser=parse_seconds,
            metavar="DURATION",
            help="Stop waiting after this long. The brokers continue the erase.",
        ),
    ] = None,
) -> Result:
    """Make all records with the given keys unreadable on all brokers.

    Their dead letters go too. If routes have copied from the topics, the command asks about each target; with
    --yes, name each target with --topic or --keep-in.

    Run `holdfast vacuum` afterwards to remove their bytes from the disks.
    """
    from holdfast.cli.output.progress import ProgressBar
    from holdfast.operations.counts import of_erase

    names, raw = [*(topics or ()), *(patterns or ())], [os.fsencode(key) for key in keys]
    if not names:
        raise typer.BadParameter("name at least one --topic or --pattern.")
    shown = ", ".join(map(readable, raw[:_SHOWN])) + f" and {len(raw) - _SHOWN} more" * (len(raw) > _SHOWN)
    question = f"Erase all records of {shown} from {', '.join(names)}?"
    if not dry_run:
        count = counting(session, lambda bus: of_erase(bus, names, raw))
        confirm(yes, "an erase cannot be undone", question, "nothing was erased", count=count)
    kept = list(keep_in or ())

    async def run(bus: Client) -> Erased:
        with ProgressBar("erase") as bar:
            return await bus.erase(
                names, raw, keep_in=kept, dry_run=dry_run, on_progress=bar.update, timeout=timeout
            )

    while True:
        try:
            done = session.call(run)
        except FailedPreconditionError as error:
            if yes or not sys.stdin.isatty() or "target" not in error.metadata:
                raise
            target = error.metadata["target"]
            question = f"Routes have copied records to {target}. Erase the keys there too?"
            (names if typer.confirm(question, default=None, err=True) else kept).append(target)
        else:
            return Result(done, _describe(done, len(raw), dry_run))


def _describe(done: Erased, keys: int, dry_run: bool) -> Iterator[Text]:
    covered = ", ".join(done.topics)
    if done.records or done.delayed:
        counts = counted(done.records, "record"), counted(done.delayed, "delayed record")
        yield f"{'would erase' if dry_run else 'erased'} {' and '.join(counts)} from {covered}"
    else:
        yield f"no record in {covered} has {'this key' if keys == 1 else 'one of these keys'}"
    if done.other_topics:
        yield Note(f"copies may be in {', '.join(done.other_topics)}; add them with --topic")
    if done.hidden_topics:
        hidden = counted(done.hidden_topics, "topic")
        yield Note(
            f"copies may be in {hidden} for which you have no grant; ask an administrator to repeat the "
            "erase, and then to add the topics that it names"
        )
    yield from map(Note, holding_groups(done))
    for broker in done.unconfirmed_brokers:
        yield Note(f"{broker} has not confirmed the erase; it applies the erase when it catches up")
    for warning in done.warnings:
        yield Note(f"warning: {warning}")
    if not dry_run:
        yield Note("the bytes stay in the brokers' files until `holdfast vacuum`, and in existing backups")

"""``holdfast erase``: makes the records of keys unreadable on all brokers."""

from __future__ import annotations

import os
from dataclasses import asdict
from typing import Annotated

import typer

from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json
from holdfast.cli.framework.times import parse_seconds
from holdfast.cli.output.printing import note, print_json, say
from holdfast.text.plain_text import readable

#: The keys that the question names.
_SHOWN = 5


def erase(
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
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would be erased, and change nothing.")
    ] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Annotated[
        float | None,
        typer.Option(
            "--timeout",
            parser=parse_seconds,
            metavar="DURATION",
            help="Stop waiting after this long. The brokers continue the erase.",
        ),
    ] = None,
    as_json: Json = False,
) -> None:
    """Make all records with the given keys unreadable on all brokers.

    Run `holdfast vacuum` afterwards to remove their bytes from the disks.
    """
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.progress import ProgressBar

    names, raw = [*(topics or ()), *(patterns or ())], [os.fsencode(key) for key in keys]
    if not names:
        raise typer.BadParameter("name at least one --topic or --pattern.")
    shown = ", ".join(map(readable, raw[:_SHOWN])) + f" and {len(raw) - _SHOWN} more" * (len(raw) > _SHOWN)
    question = f"Erase all records of {shown} from {', '.join(names)}?"
    confirm(yes or dry_run, "an erase cannot be undone", question, "nothing was erased")
    with ProgressBar("erase") as bar:
        done = with_client(
            endpoints,
            lambda bus: bus.erase(names, raw, dry_run=dry_run, on_progress=bar.update, timeout=timeout),
        )
    if as_json:
        print_json(asdict(done))
        return
    covered = ", ".join(done.topics)
    if done.records or done.delayed:
        counts = _records(done.records, "record"), _records(done.delayed, "delayed record")
        say(f"{'would erase' if dry_run else 'erased'} {' and '.join(counts)} from {covered}")
    else:
        say(f"no record in {covered} has {'this key' if len(raw) == 1 else 'one of these keys'}")
    if done.other_topics:
        note(f"copies may be in {', '.join(done.other_topics)}; add them with --topic")
    if done.hidden_topics:
        hidden = _records(done.hidden_topics, "topic")
        note(
            f"copies may be in {hidden} for which you have no grant; ask an administrator to repeat the erase"
        )
    for broker in done.unconfirmed_brokers:
        note(f"{broker} has not confirmed the erase; it applies the erase when it catches up")
    for warning in done.warnings:
        note(f"warning: {warning}")
    if not dry_run:
        note("the bytes stay in the brokers' files until `holdfast vacuum`, and in existing backups")


def _records(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'s' * (count != 1)}"

"""Defines ``holdfast dead-letter``, which lists, redrives and discards dead letters."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.confirming import check_given, confirm
from holdfast.cli.framework.options import Limit, Yes, record_place
from holdfast.cli.framework.times import parse_moment
from holdfast.cli.output.results import Result
from holdfast.text.sizes import counted

if TYPE_CHECKING:
    from holdfast import DeadLetterFilter

app = typer.Typer(help="List, redrive and discard dead letters.", no_args_is_help=True)

Topic = Annotated[
    str,
    typer.Argument(
        metavar="TOPIC", help="The dead-letter topic, or the place of one dead letter, such as 'dead[0]@3'."
    ),
]
Group = Annotated[
    str | None, typer.Option("--group", "-g", metavar="GROUP", help="Select the dead letters of this group.")
]
Origin = Annotated[
    str | None,
    typer.Option("--origin", metavar="TOPIC", help="Select dead letters that came from this topic."),
]
Error = Annotated[
    str | None,
    typer.Option(
        "--error", metavar="TEXT", help="Select dead letters with this text in one of their errors."
    ),
]
Key = Annotated[str | None, typer.Option("--key", metavar="KEY", help="Select dead letters with this key.")]
Since = Annotated[
    str | None,
    typer.Option(
        "--since",
        metavar="TIME",
        help="Select records that became dead letters since this time, such as 1h (ago).",
    ),
]
Until = Annotated[
    str | None,
    typer.Option(
        "--until",
        metavar="TIME",
        help="Select records that became dead letters before this time, such as 1h (ago).",
    ),
]
Partition = Annotated[
    int | None,
    typer.Option(
        "--partition", "-p", min=0, metavar="N", help="Select this partition of the dead-letter topic."
    ),
]
Offsets = Annotated[
    list[int] | None,
    typer.Option(
        "--offset", "-o", min=0, metavar="N", help="Select this offset in --partition. May be repeated."
    ),
]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Show what would happen, and change nothing.")]


@command(app, "list", timeout=None)
def list_letters(
    session: Session,
    topic: Topic,
    group: Group = None,
    origin: Origin = None,
    error: Error = None,
    key: Key = None,
    since: Since = None,
    until: Until = None,
    partition: Partition = None,
    offsets: Offsets = None,
    limit: Limit = None,
    values: Annotated[bool, typer.Option("--values", help="Also show keys and values.")] = False,
) -> None:
    """List dead letters with their origin, attempts and last error."""
    topic, chosen = _select(topic, group, origin, error, key, since, until, partition, offsets)
    from holdfast.cli.actions.dead_letters import print_letters

    session.call(lambda bus: print_letters(bus, topic, chosen, limit, values=values))


@command(app, "redrive", timeout=None)
def redrive(
    session: Session,
    topic: Topic,
    group: Group = None,
    origin: Origin = None,
    error: Error = None,
    key: Key = None,
    since: Since = None,
    until: Until = None,
    partition: Partition = None,
    offsets: Offsets = None,
    limit: Limit = None,
    rate: Annotated[
        int | None,
        typer.Option(
            "--rate", min=1, metavar="N", help="The maximum number of records per second. Default: 1000."
        ),
    ] = None,
    to: Annotated[
        str | None,
        typer.Option(
            "--to", metavar="TOPIC", help="Publish to this topic instead of each record's original topic."
        ),
    ] = None,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Also redrive records that were redriven too often before, and records for a compacted "
            "topic. Pass the target's limits of size and backlog.",
        ),
    ] = False,
    dry_run: DryRun = False,
    yes: Yes = False,
) -> Result:
    """Publish dead letters to their original topics again.

    Redriven records are removed from the list of dead letters.
    """
    topic, chosen = _select(topic, group, origin, error, key, since, until, partition, offsets)
    from holdfast import DeadLetterFilter

    if chosen == DeadLetterFilter():  # Users seldom mean to redrive everything.
        confirm(
            yes or dry_run,
            f"this redrives all dead letters of {topic} (options such as --group and --error select some)",
            f"Redrive all dead letters of {topic}?",
            "nothing was done",
        )
    from holdfast.cli.actions.dead_letters import run_redrive

    return session.call(
        lambda bus: run_redrive(
            bus, topic, chosen, to=to, rate=rate, limit=limit, force=force, dry_run=dry_run
        )
    )


@command(app, "discard", timeout=None)
def discard(
    session: Session,
    topic: Topic,
    group: Group = None,
    origin: Origin = None,
    error: Error = None,
    key: Key = None,
    since: Since = None,
    until: Until = None,
    partition: Partition = None,
    offsets: Offsets = None,
    limit: Limit = None,
    dry_run: DryRun = False,
    yes: Yes = False,
) -> Result:
    """Remove dead letters from the list permanently.

    Their records stay in the dead-letter topic until retention removes them.
    """
    topic, chosen = _select(topic, group, origin, error, key, since, until, partition, offsets)
    from holdfast.cli.actions.dead_letters import count_letters, run_discard

    if not yes and not dry_run:
        count = 1
        if sys.stdin.isatty():  # Without a terminal, the confirmation fails before it shows the count.
            count = session.call(lambda bus: count_letters(bus, topic, chosen, limit))
            limit = count  # The user does not confirm dead letters that arrive later.
        if not count:
            return Result({"matched": 0, "discarded": 0}, notes=[f"{topic} has no such dead letters"])
        question = f"Discard {counted(count, 'dead letter')} of {topic} permanently?"
        confirm(yes, f"this discards dead letters of {topic} permanently", question, "nothing was discarded")
    return session.call(lambda bus: run_discard(bus, topic, chosen, limit=limit, dry_run=dry_run))


def _select(
    topic: str,
    group: str | None,
    origin: str | None,
    error: str | None,
    key: str | None,
    since: str | None,
    until: str | None,
    partition: int | None,
    offsets: list[int] | None,
) -> tuple[str, DeadLetterFilter]:
    """Return the topic and the filter that the arguments name. ``topic`` may be one dead letter's place."""
    if "@" in topic:
        if partition is not None or offsets:
            raise typer.BadParameter("a place cannot be combined with --partition or --offset.")
        topic, partition, offset = record_place(topic, "TOPIC")
        offsets = [offset]
    for given, option in (
        *((group, "--group"), (origin, "--origin"), (error, "--error")),
        *((key, "--key"), (since, "--since"), (until, "--until")),
    ):
        check_given(given, option, "all")
    if offsets and partition is None:
        raise typer.BadParameter("an offset needs a partition: add --partition.", param_hint="'--offset'")
    from holdfast import DeadLetterFilter

    return topic, DeadLetterFilter(
        group=group or "",
        origin_topic=origin or "",
        error=error or "",
        key=key,
        since=None if since is None else parse_moment(since, "--since"),
        until=None if until is None else parse_moment(until, "--until"),
        partition=partition,
        offsets=offsets or (),
    )

"""``holdfast dead-letter``: what groups gave up, listed, published again, or let go of."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.framework.confirming import check_given, confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, record_place
from holdfast.cli.framework.times import parse_moment
from holdfast.cli.output.printing import note, print_json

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
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
Limit = Annotated[
    int | None, typer.Option("--limit", "-n", min=1, metavar="N", help="The maximum number of records.")
]


@app.command("list")
def list_letters(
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
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    as_json: Json = False,
) -> None:
    """List dead letters with their origin, attempts and last error."""
    topic, partition, offsets = _split_place(topic, partition, offsets)
    chosen = _filter(group, origin, error, key, since, until, partition, offsets)
    from holdfast.cli.actions.dead_letters import print_letters
    from holdfast.cli.framework.session import with_client

    with_client(
        endpoints, lambda bus: print_letters(bus, topic, chosen, limit, values=values, as_json=as_json)
    )


@app.command("redrive")
def redrive(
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
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    as_json: Json = False,
) -> None:
    """Publish dead letters to their original topics again.

    Redriven records are removed from the list of dead letters.
    """
    topic, partition, offsets = _split_place(topic, partition, offsets)
    chosen = _filter(group, origin, error, key, since, until, partition, offsets)
    from holdfast import DeadLetterFilter

    if chosen == DeadLetterFilter():  # seldom meant
        confirm(
            yes or dry_run,
            f"this redrives all dead letters of {topic} (options such as --group and --error select some)",
            f"Redrive all dead letters of {topic}?",
            "nothing was done",
        )
    from holdfast.cli.actions.dead_letters import run_redrive
    from holdfast.cli.framework.session import with_client

    done = with_client(
        endpoints,
        lambda bus: run_redrive(
            bus,
            topic,
            chosen,
            to=to,
            rate=rate,
            limit=limit,
            force=force,
            dry_run=dry_run,
            as_json=as_json,
        ),
    )
    if not done:
        raise typer.Exit(1)


@app.command("discard")
def discard(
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
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    as_json: Json = False,
) -> None:
    """Remove dead letters from the list permanently.

    Their records stay in the dead-letter topic until retention removes them.
    """
    topic, partition, offsets = _split_place(topic, partition, offsets)
    chosen = _filter(group, origin, error, key, since, until, partition, offsets)
    from holdfast.cli.actions.dead_letters import count_letters, run_discard
    from holdfast.cli.framework.session import with_client

    if not yes and not dry_run:
        count = 1
        if sys.stdin.isatty():  # else there is nobody to tell
            count = with_client(endpoints, lambda bus: count_letters(bus, topic, chosen, limit))
            limit = count  # what comes meanwhile was not asked about
        if count:
            confirm(
                yes=False,
                what=f"this discards dead letters of {topic} permanently",
                question=f"Discard {count:,} dead letter{'s'[: count > 1]} of {topic} permanently?",
                otherwise="nothing was discarded",
            )
        else:
            note(f"{topic} has no such dead letters")
            if as_json:
                print_json({"matched": 0, "discarded": 0})
            return
    with_client(
        endpoints,
        lambda bus: run_discard(bus, topic, chosen, limit=limit, dry_run=dry_run, as_json=as_json),
    )


def _split_place(
    topic: str, partition: int | None, offsets: list[int] | None
) -> tuple[str, int | None, list[int] | None]:
    """Return the topic, the partition and the offsets, also if the topic is given as a place."""
    if "@" not in topic:
        return topic, partition, offsets
    if partition is not None or offsets:
        raise typer.BadParameter("a place cannot be combined with --partition or --offset.")
    name, partition, offset = record_place(topic, "TOPIC")
    return name, partition, [offset]


def _filter(
    group: str | None,
    origin: str | None,
    error: str | None,
    key: str | None,
    since: str | None,
    until: str | None,
    partition: int | None,
    offsets: list[int] | None,
) -> DeadLetterFilter:
    for given, option in (
        *((group, "--group"), (origin, "--origin"), (error, "--error")),
        *((key, "--key"), (since, "--since"), (until, "--until")),
    ):
        check_given(given, option, "all")
    if offsets and partition is None:
        raise typer.BadParameter("an offset needs a partition: add --partition.", param_hint="'--offset'")
    from holdfast import DeadLetterFilter

    return DeadLetterFilter(
        group=group or "",
        origin_topic=origin or "",
        error=error or "",
        key=key,
        since=None if since is None else parse_moment(since, "--since"),
        until=None if until is None else parse_moment(until, "--until"),
        partition=partition,
        offsets=offsets or (),
    )

"""Defines ``holdfast dead-letter``, which lists, redrives and discards dead letters."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from inspect import signature
from typing import TYPE_CHECKING, Annotated, Any

import typer

from holdfast.cli.framework.command import Session, add_options, command
from holdfast.cli.framework.confirming import check_given, confirm, counting
from holdfast.cli.framework.options import LastError, Limit, Yes, record_place
from holdfast.cli.framework.times import parse_moment, parsing
from holdfast.cli.output.results import Result
from holdfast.text.rates import parse_rate

if TYPE_CHECKING:
    from holdfast import Client, DeadLetterFilter
    from holdfast.operations.letter_count import LetterCount

app = typer.Typer(help="List, redrive and discard dead letters.", no_args_is_help=True)

Topic = Annotated[
    str,
    typer.Argument(metavar="TOPIC", help="The dead-letter topic, or one dead letter, such as 'dead[0]@3'."),
]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Show what would happen, and change nothing.")]


@dataclass(frozen=True)
class _Selection:
    """Holds the options that select dead letters."""

    group: Annotated[
        str | None,
        typer.Option("--group", "-g", metavar="GROUP", help="Select the dead letters of this group."),
    ] = None
    origin: Annotated[
        str | None,
        typer.Option("--origin", metavar="TOPIC", help="Select dead letters that came from this topic."),
    ] = None
    error: Annotated[
        str | None,
        typer.Option(
            "--error", metavar="TEXT", help="Select dead letters with this text in one of their errors."
        ),
    ] = None
    last_error: LastError = None
    key: Annotated[
        str | None, typer.Option("--key", metavar="KEY", help="Select dead letters with this key.")
    ] = None
    since: Annotated[
        str | None,
        typer.Option(
            "--since",
            metavar="TIME",
            help="Select records that became dead letters since this time, such as 1h (ago).",
        ),
    ] = None
    until: Annotated[
        str | None,
        typer.Option(
            "--until",
            metavar="TIME",
            help="Select records that became dead letters before this time, such as 1h (ago).",
        ),
    ] = None
    partition: Annotated[
        int | None,
        typer.Option(
            "--partition", "-p", min=0, metavar="N", help="Select this partition of the dead-letter topic."
        ),
    ] = None
    offsets: Annotated[
        list[int] | None,
        typer.Option(
            "--offset", "-o", min=0, metavar="N", help="Select this offset in --partition. May be repeated."
        ),
    ] = None

    def parse(self, topic: str, *, quiet: bool = False) -> tuple[str, DeadLetterFilter]:
        """Return the topic and the filter. ``topic`` may also be the place of one dead letter."""
        from holdfast import DeadLetterFilter

        partition, offsets = self.partition, self.offsets
        if "@" in topic:
            if partition is not None or offsets:
                raise typer.BadParameter("a place cannot be combined with --partition or --offset.")
            topic, partition, offset = record_place(topic, "TOPIC")
            offsets = [offset]
        for name in ("group", "origin", "error", "last_error", "key", "since", "until"):
            check_given(getattr(self, name), f"--{name.replace('_', '-')}", "all")
        if offsets and partition is None:
            raise typer.BadParameter("an offset needs a partition: add --partition.", param_hint="'--offset'")
        return topic, DeadLetterFilter(
            group=self.group or "",
            origin_topic=self.origin or "",
            error=self.error or "",
            last_error=self.last_error or "",
            key=self.key,
            since=None if self.since is None else parse_moment(self.since, "--since", quiet=quiet),
            until=None if self.until is None else parse_moment(self.until, "--until", quiet=quiet),
            partition=partition,
            offsets=offsets or (),
        )


_selection_options = add_options(list(signature(_Selection, eval_str=True).parameters.values()))


def _count(session: Session, letters: LetterCount, count: Callable[[Client], Awaitable[str]]) -> str:
    """Count for a question. A selection by error also lists the last errors, however long that takes."""
    if not letters.selects_errors:
        return counting(session, count)()
    from holdfast.cli.actions.error_lists import count_and_list_letters

    return session.call(lambda bus: count_and_list_letters(bus, letters, count))


@command(app, "list", timeout=None)
@_selection_options
def list_letters(
    session: Session,
    topic: Topic,
    limit: Limit = None,
    values: Annotated[bool, typer.Option("--values", help="Also show keys and values.")] = False,
    **given: Any,
) -> None:
    """List dead letters with their origin, attempts and last error.

    Example: holdfast dead-letter list orders.dead --group billing --values
    """
    topic, chosen = _Selection(**given).parse(topic, quiet=True)
    from holdfast.cli.actions.dead_letters import print_letters

    session.call(lambda bus: print_letters(bus, topic, chosen, limit, values=values))


@command(app, "redrive", timeout=None)
@_selection_options
def redrive(
    session: Session,
    topic: Topic,
    limit: Limit = None,
    rate: Annotated[
        str | None,
        typer.Option(
            "--rate",
            metavar="RATE",
            help="The maximum rate of records, such as 10/s or 600/m. Default: 1000/s.",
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
            "topic. Ignore the target's size and backlog limits.",
        ),
    ] = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    **given: Any,
) -> Result:
    """Publish dead letters to their original topics again.

    Redriven records are removed from the list of dead letters.

    Example: holdfast dead-letter redrive orders.dead --error Timeout --dry-run
    Example: holdfast dead-letter redrive orders.dead --group billing
    """
    topic, chosen = _Selection(**given).parse(topic)
    with parsing("--rate"):
        per_second = None if rate is None else parse_rate(rate)
        if per_second == 0:
            raise ValueError("it must be more than 0")
    from holdfast import DeadLetterFilter
    from holdfast.operations.letter_count import LetterCount

    letters = LetterCount(topic, chosen, limit)
    if not dry_run:
        confirm(
            yes or chosen != DeadLetterFilter(),  # Users seldom mean to redrive everything.
            f"this redrives all dead letters of {topic} (options such as --group and --error select some)",
            f"Redrive all dead letters of {topic}?",
            "nothing was done",
            count=lambda: _count(session, letters, lambda bus: letters.of_redrive(bus, to=to, force=force)),
        )
    from holdfast.cli.actions.dead_letters import run_redrive

    return session.call(
        lambda bus: run_redrive(
            bus, topic, letters.chosen, to=to, rate=per_second, limit=limit, force=force, dry_run=dry_run
        )
    )


@command(app, "discard", timeout=None)
@_selection_options
def discard(
    session: Session,
    topic: Topic,
    limit: Limit = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    **given: Any,
) -> Result:
    """Remove dead letters from the list permanently.

    Their records stay in the dead-letter topic until retention removes them.
    """
    topic, chosen = _Selection(**given).parse(topic)
    from holdfast.cli.actions.dead_letters import run_discard
    from holdfast.cli.actions.unknown_group import note_unknown_group
    from holdfast.operations.letter_count import LetterCount

    letters = LetterCount(topic, chosen, limit)

    def count() -> str:
        nonlocal limit
        phrase = _count(session, letters, letters.of_discard)
        if not yes and letters.exact is not None:
            limit = letters.exact
        if limit == 0:
            session.call(lambda bus: note_unknown_group(bus, chosen.group))
            Result({"matched": 0, "discarded": 0}, notes=[f"{topic} has no such dead letters"]).print()
            raise typer.Exit
        return phrase

    if not dry_run:
        what = f"dead letters of {topic} permanently"
        confirm(yes, f"this discards {what}", f"Discard these {what}?", "nothing was discarded", count=count)
    return session.call(lambda bus: run_discard(bus, topic, letters.chosen, limit=limit, dry_run=dry_run))

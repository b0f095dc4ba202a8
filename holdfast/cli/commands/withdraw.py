"""Defines ``holdfast withdraw``, which removes the records of a window and their copies for all readers."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.confirming import check_confirmable, check_given, confirm
from holdfast.cli.framework.options import Topic, Yes
from holdfast.cli.framework.times import parse_position, parse_seconds
from holdfast.cli.output.printing import attributes, note
from holdfast.cli.output.removals import holding_groups
from holdfast.cli.output.results import Result, wants_json
from holdfast.text import shell
from holdfast.text.sizes import counted

if TYPE_CHECKING:
    from holdfast import Withdrawal

_WHAT = "a withdrawal removes records for all readers"
_FIELDS = (
    "topic records by_topic passed skipped hidden_topics warnings file late_copies unconfirmed_brokers "
    "holding_groups hidden_groups"
)


@command(timeout=None)
def withdraw(
    session: Session,
    topic: Topic,
    start: Annotated[
        str,
        typer.Option(
            "--from", metavar="POSITION", help="Where the window starts: an append time, a cut or earliest."
        ),
    ],
    end: Annotated[
        str,
        typer.Option(
            "--to", metavar="POSITION", help="The window ends before this append time, cut or latest."
        ),
    ],
    where: Annotated[
        str | None,
        typer.Option("--where", metavar="CONDITION", help="Withdraw only the records that match."),
    ] = None,
    save: Annotated[
        Path | None,
        typer.Option(
            "--save",
            metavar="FILE",
            help="The new file that keeps the records for `holdfast import`. Only a dry run may omit it.",
        ),
    ] = None,
    yes: Yes = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would be withdrawn, and change nothing.")
    ] = False,
    *,
    timeout: Annotated[
        float | None,
        typer.Option(
            "--timeout",
            parser=parse_seconds,
            metavar="DURATION",
            help="Stop waiting after this long. The brokers continue a removal that has begun.",
        ),
    ] = None,
) -> Result:
    """Save the records of a window to a file, and remove them for all readers.

    The copies that routes, dead letters and redrives have made of them are removed too. Stop the publisher
    first. A withdrawal cannot undo what handlers have done.
    """
    from holdfast.cli.output.progress import ProgressBar

    first, last = parse_position(start, "--from"), parse_position(end, "--to")
    check_given(where, "--where", "all records of the window")
    if not dry_run:
        if save is None:
            raise typer.BadParameter("give --save FILE, which keeps the records, or --dry-run.")
        check_confirmable(yes, _WHAT)
    with ProgressBar("select") as bar:
        preview = session.call(
            lambda bus: bus.withdraw(
                topic,
                start=first,
                end=last,
                where=where,
                save=save,
                dry_run=True,
                on_progress=bar.update,
                timeout=timeout,
            )
        )
    if not preview.records:
        return _result(preview, f"no record of {topic} is selected", _if_empty(preview, save))
    if dry_run or save is None:
        return _result(preview, f"would withdraw {_numbers(preview)}", _cautions(preview))
    told = [] if wants_json() and yes else list(_cautions(preview))
    for line in told:
        note(line)
    question = f"Save the records to {save}, and withdraw them?"
    confirm(yes, _WHAT, question, "nothing was withdrawn", count=lambda: f"withdraws {_numbers(preview)}")
    try:
        with ProgressBar("withdraw") as bar:
            done = session.call(
                lambda bus: bus.apply_withdrawal(preview, save=save, on_progress=bar.update, timeout=timeout)
            )
    except BaseException:
        if os.path.lexists(save):
            note(
                f"keep {save}, because the brokers finish a withdrawal that has reached them. To check, "
                "repeat this command"
            )
        raise
    # The result repeats the groups, because the user must still repair what they did.
    repeated = set(_groups(done))
    news = (line for line in _cautions(done) if line in repeated or line not in told)
    return _result(done, f"withdrew {_numbers(done)}", news, _afterwards(done))


def _result(found: Withdrawal, line: str, *notes: Iterator[str]) -> Result:
    lines = [] if wants_json() else [each for part in notes for each in part]
    return Result(attributes(found, _FIELDS), line, notes=lines)


def _numbers(found: Withdrawal) -> str:
    """Return a phrase such as "5 records of orders and 10 copies (5 in a, 5 in b)"."""
    own = min(found.records, found.by_topic[found.topic])
    copies = {name: count - own * (name == found.topic) for name, count in found.by_topic.items()}
    total = sum(copies.values())
    places = ", ".join(f"{count:,} in {name}" for name, count in copies.items() if count)
    phrase = f"{counted(own, 'record')} of {found.topic} and {total:,} {'copy' if total == 1 else 'copies'}"
    return f"{phrase} ({places})" if places else phrase


def _cautions(found: Withdrawal) -> Iterator[str]:
    """Yield what the withdrawal leaves, and what it cannot undo."""
    for name, reason in found.skipped.items():
        yield f"any copies in {name} stay, because {reason}; repeating this command later does not find them"
    if found.hidden_topics:
        yield f"any copies stay in {counted(found.hidden_topics, 'topic')} for which you have no grant"
    yield from _groups(found)
    for warning in found.warnings:
        yield f"warning: {warning}"


def _groups(found: Withdrawal) -> Iterator[str]:
    for group, count in found.passed.items():
        yield f"group {group} may have passed up to {count:,} of the records; what it did with them stays"


def _afterwards(done: Withdrawal) -> Iterator[str]:
    yield from holding_groups(done)
    if done.late_copies:
        yield f"the brokers made {done.late_copies:,} of the copies after the preview"
    for broker in done.unconfirmed_brokers:
        yield f"{broker} has not confirmed the withdrawal; it removes the records when it catches up"
    yield "the records' bytes stay in the saved file, in earlier backups, and on each broker until its vacuum"
    undo = shell.command("import", done.topic, file=done.file)
    yield f"saved {counted(done.records, 'record')}; to publish the file again, with new offsets: {undo}"


def _if_empty(preview: Withdrawal, save: Path | None) -> Iterator[str]:
    for warning in preview.warnings:
        yield f"warning: {warning}"
    if save is not None and os.path.lexists(save):
        yield (
            f"{save} is unchanged. If an interrupted withdrawal wrote it, keep it. If `holdfast changes` "
            "lists that withdrawal, the brokers finish it by themselves"
        )

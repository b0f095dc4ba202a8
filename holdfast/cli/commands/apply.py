"""Implements ``holdfast apply``, which makes a cluster match its set-up files."""

from __future__ import annotations

from difflib import unified_diff
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.confirming import check_given, cluster_in_words, confirm
from holdfast.cli.framework.options import Yes
from holdfast.cli.framework.times import tell_start
from holdfast.cli.output.printing import Verbatim, note
from holdfast.cli.output.results import Note, Result, wants_json
from holdfast.text.sizes import counted

if TYPE_CHECKING:
    from holdfast import Client
    from holdfast.apply.kind import Change


@command(timeout=None)
def apply(
    session: Session,
    files: Annotated[
        list[Path] | None, typer.Argument(metavar="FILE...", help="The set-up, in TOML.")
    ] = None,
    check: Annotated[bool, typer.Option("--check", help="Show the differences, but change nothing.")] = False,
    strict: Annotated[
        bool,
        typer.Option(
            "--strict",
            help="Reset the options and revoke the grants that an entry omits. With --check, fail if the "
            "cluster has such options or grants, or an entry that no file names.",
        ),
    ] = False,
    names: Annotated[
        list[str] | None,
        typer.Option(
            "--names",
            metavar="PATTERN",
            help="Limit --export, and the report of entries that no file names, to names like 'shop*'.",
        ),
    ] = None,
    export: Annotated[bool, typer.Option("--export", help="Print the cluster's set-up as TOML.")] = False,
    yes: Yes = False,
) -> Result:
    """Set up topics, groups and more from files.

    The command never deletes a topic, group or other entry. Without --strict, it keeps the options and grants
    that the files omit. The exit status is 1 if --check fails on a difference, and 2 after any other
    failure.

    Example: holdfast apply bus.toml
    """
    if export == bool(files) or (export and (check or strict)):
        raise typer.BadParameter("give either a FILE, or only --export, which prints to standard output.")
    for pattern in names or ():
        check_given(pattern, "--names", "all names")
    if not files:
        return _export(session, names or ["*"])
    from holdfast.apply import plan
    from holdfast.apply.file import SetupFiles
    from holdfast.cli.framework.pinning import keeping_cluster
    from holdfast.testing.scratch import scratch_like

    async def prepare(bus: Client) -> tuple[plan.Plan, str]:
        surveyed = names or (["*"] if check or strict else [])
        found = await plan.plan(bus, setup, scratch_like, authorise=not check, strict=strict, names=surveyed)
        return found, cluster_in_words((await bus.status()).cluster_id, session.endpoints)

    with keeping_cluster(session.endpoints):
        setup = SetupFiles(*files)
    shown = ", ".join(map(str, files))
    (changes, left), cluster = session.call(prepare)
    if not setup.entries:
        note(f"warning: {shown} has no entries")
    for change in changes:
        _tell_start(change)
    lines = [line for change in changes for line in _describe(change)]
    # The user sees the changes before the confirmation, also with --json.
    Result([], lines, notes=lines if wants_json() and not (yes or check) else ()).print()
    for difference in left:
        note(f"warning: {difference}")
    count = counted(len(changes), "change")
    made: list[Change] = []
    if changes and not check:
        confirm(yes, f"{cluster} needs {count}", f"Make {count}?", "nothing was changed", cluster)
        try:
            session.call(lambda bus: plan.make(bus, changes, made.append))
        finally:
            if len(made) < len(changes):
                note(f"stopped after {len(made):,} of {count}; run the command again to make the rest")
    summary = f"made {count}" if made else f"the cluster needs {count if changes else 'no change'}"
    if remaining := sum(each.fails(strict=True) for each in left):
        summary += f"; the warnings name {counted(remaining, 'remaining difference')}"
    elif not changes:
        summary = f"the cluster matches {shown}"
    facts = {"changes": list(map(vars, changes)), "differences": [each._asdict() for each in left]}
    differs = check and (changes or any(each.fails(strict=strict) for each in left))
    return Result(facts | {"applied": bool(made)}, summary, exit_code=1 if differs else 0)


def _export(session: Session, names: list[str]) -> Result:
    from holdfast.apply import plan
    from holdfast.apply.toml_text import write_tables
    from holdfast.testing.scratch import scratch_like

    entries, notes = session.call(lambda bus: plan.export(bus, scratch_like, names))
    file = write_tables(entries)
    # The file is written as bytes, because TOML is UTF-8 in every locale.
    return Result(
        {"file": file, "notes": notes}, lambda: typer.echo(file.encode(), nl=False), map(Note, notes)
    )


def _tell_start(change: Change) -> None:
    from holdfast.apply.toml_text import dotted

    # An existing route ignores its start.
    if "start" in change.wanted and (change.before is None or change.keys[0] == "groups"):
        tell_start(str(change.wanted["start"]), dotted((*change.keys, "start")))


def _describe(change: Change) -> list[str]:
    from holdfast.apply.toml_text import dotted, write_tables

    old, new = (write_tables({change.keys: t or {}}).splitlines() for t in (change.before, change.after))
    differences = list(unified_diff(old, new, n=0))[2:]
    return [
        f"{'create' if change.before is None else 'change'} {dotted(change.keys)}",
        *(Verbatim(f"  {line[0]} {line[1:]}") for line in differences if not line.startswith("@@")),
        *(f"  warning: {warning}" for warning in dict.fromkeys(change.warnings)),
    ]

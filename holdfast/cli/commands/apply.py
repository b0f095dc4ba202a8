"""Implements ``holdfast apply``, which makes a cluster match its set-up files."""

from __future__ import annotations

from difflib import unified_diff
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.framework.confirming import check_given, confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, find_target
from holdfast.cli.output.printing import note, print_json, print_result, say
from holdfast.text.sizes import counted

if TYPE_CHECKING:
    from holdfast import Client
    from holdfast.apply.kind import Change


def apply(
    files: Annotated[
        list[Path] | None, typer.Argument(metavar="FILE...", help="The set-up, in TOML.")
    ] = None,
    check: Annotated[bool, typer.Option("--check", help="Show the differences, but change nothing.")] = False,
    strict: Annotated[
        bool,
        typer.Option(
            "--strict",
            help="Reset the options and revoke the grants that an entry omits. With --check, fail on these, "
            "and on entries that no file names.",
        ),
    ] = False,
    names: Annotated[
        list[str] | None,
        typer.Option(
            "--names",
            metavar="PATTERN",
            help="Export, or report as missing from the files, only entries with such names, as in 'shop*'.",
        ),
    ] = None,
    export: Annotated[bool, typer.Option("--export", help="Print the file of the running cluster.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    as_json: Json = False,
) -> None:
    """Set up topics, groups and more from files.

    The command deletes no entry. Without --strict, it leaves alone what the files do not name. The exit
    status is 1 if --check fails on a difference, and 2 after any other failure.

    Example: holdfast apply bus.toml
    """
    if export == bool(files) or (export and (check or strict)):
        raise typer.BadParameter("give either a FILE, or only --export, which prints to standard output.")
    for pattern in names or ():
        check_given(pattern, "--names", "all names")
    if not files:
        _export(endpoints, names or ["*"], as_json=as_json)
        return
    from holdfast.apply import plan
    from holdfast.apply.file import SetupFiles
    from holdfast.cli.framework.session import with_client
    from holdfast.testing.scratch import scratch_like

    async def prepare(bus: Client) -> tuple[plan.Plan, str]:
        surveyed = names or (["*"] if check or strict else [])
        found = await plan.plan(bus, setup, scratch_like, authorise=not check, strict=strict, names=surveyed)
        return found, f"cluster {(await bus.status()).cluster_id} at {', '.join(find_target(endpoints)[0])}"

    setup, shown = SetupFiles(*files), ", ".join(map(str, files))
    (changes, left), cluster = with_client(endpoints, prepare)
    if not setup.entries:
        note(f"warning: {shown} has no entries")
    for change in changes if not as_json or not (yes or check) else ():
        for line in _describe(change):
            (note if as_json else say)(line)
    for difference in left:
        note(f"warning: {difference}")
    count = counted(len(changes), "change")
    made: list[Change] = []
    if changes and not check:
        confirm(yes, f"{cluster} needs {count}", f"Make {count}?", "nothing was changed", cluster)
        try:
            with_client(endpoints, lambda bus: plan.make(bus, changes, made.append))
        finally:
            if len(made) < len(changes):
                note(f"stopped after {len(made):,} of {count}; run the command again to make the rest")
    summary = f"made {count}" if made else f"the cluster needs {count if changes else 'no change'}"
    if remaining := sum(each.fails(strict=True) for each in left):
        summary += f"; the warnings name {counted(remaining, 'remaining difference')}"
    elif not changes:
        summary = f"the cluster matches {shown}"
    facts = {"changes": list(map(vars, changes)), "differences": [each._asdict() for each in left]}
    print_result(summary, facts | {"applied": bool(made)}, as_json=as_json)
    if check and (changes or any(each.fails(strict=strict) for each in left)):
        raise typer.Exit(1)


def _export(endpoints: str, names: list[str], *, as_json: bool) -> None:
    from holdfast.apply import plan
    from holdfast.apply.toml_text import write_tables
    from holdfast.cli.framework.session import with_client
    from holdfast.testing.scratch import scratch_like

    entries, notes = with_client(endpoints, lambda bus: plan.export(bus, scratch_like, names))
    if as_json:
        print_json({"file": write_tables(entries), "notes": notes})
        return
    typer.echo(write_tables(entries).encode(), nl=False)  # TOML is UTF-8 in every locale.
    for line in notes:
        note(line)


def _describe(change: Change) -> list[str]:
    from holdfast.apply.toml_text import dotted, write_tables

    old, new = (write_tables({change.keys: t or {}}).splitlines() for t in (change.before, change.after))
    differences = list(unified_diff(old, new, n=0))[2:]
    return [
        f"{'create' if change.before is None else 'change'} {dotted(change.keys)}",
        *(f"  {line[0]} {line[1:]}" for line in differences if not line.startswith("@@")),
        *(f"  warning: {warning}" for warning in dict.fromkeys(change.warnings)),
    ]

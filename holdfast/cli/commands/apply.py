"""Implements ``holdfast apply``, which makes a cluster match a file."""

from __future__ import annotations

from difflib import unified_diff
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json
from holdfast.cli.output.printing import note, print_json, print_result, say
from holdfast.text.sizes import counted

if TYPE_CHECKING:
    from holdfast.apply.kind import Change


def apply(
    file: Annotated[Path | None, typer.Argument(metavar="FILE", help="The set-up, in TOML.")] = None,
    check: Annotated[bool, typer.Option("--check", help="Show the differences, but change nothing.")] = False,
    export: Annotated[bool, typer.Option("--export", help="Print the file of the running cluster.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    as_json: Json = False,
) -> None:
    """Set up topics, groups and more from a file.

    The command deletes nothing, and leaves alone what the file does not name. The exit status is 1 if
    --check finds a difference, and 2 after a failure.

    Example: holdfast apply bus.toml
    """
    if export == (file is not None) or (export and check):
        raise typer.BadParameter("give either a FILE, or only --export, which prints to standard output.")
    from holdfast.apply import plan
    from holdfast.apply.file import SetupFile
    from holdfast.apply.toml_text import write_tables
    from holdfast.cli.framework.session import with_client
    from holdfast.testing.scratch import scratch_like

    if file is None:
        entries, notes = with_client(endpoints, lambda bus: plan.export(bus, scratch_like))
        if as_json:
            print_json({"file": write_tables(entries), "notes": notes})
            return
        typer.echo(write_tables(entries).encode(), nl=False)  # TOML is UTF-8 in every locale.
        for line in notes:
            note(line)
        return
    setup = SetupFile(file)
    changes = with_client(endpoints, lambda bus: plan.plan(bus, setup, scratch_like, authorise=not check))
    if not setup.entries:
        note(f"warning: {file} has no entries")
    for line in setup.notes:
        note(f"warning: {line}")
    for change in changes if not as_json or not (yes or check) else ():
        for line in _describe(change):
            (note if as_json else say)(line)
    count = counted(len(changes), "change")
    summary = f"the cluster needs {count}" if changes else f"the cluster matches {file}"
    made: list[Change] = []
    if changes and not check:
        confirm(yes, summary, f"Make {count}?", "nothing was changed")
        try:
            with_client(endpoints, lambda bus: plan.make(bus, changes, made.append))
        finally:
            if len(made) < len(changes):
                note(f"stopped after {len(made):,} of {count}; run the command again to make the rest")
        summary = f"made {count}"
    print_result(summary, {"changes": list(map(vars, changes)), "applied": bool(made)}, as_json=as_json)
    if changes and check:
        raise typer.Exit(1)


def _describe(change: Change) -> list[str]:
    from holdfast.apply.toml_text import dotted, write_tables

    old, new = (write_tables({change.keys: t or {}}).splitlines() for t in (change.before, change.after))
    differences = list(unified_diff(old, new, n=0))[2:]
    return [
        f"{'create' if change.before is None else 'change'} {dotted(change.keys)}",
        *(f"  {line[0]} {line[1:]}" for line in differences if not line.startswith("@@")),
        *(f"  warning: {warning}" for warning in dict.fromkeys(change.warnings)),
    ]

"""Defines ``holdfast changes``, which lists the audit trail."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated, Any

import typer

from holdfast.cli.framework.command import Session, command
from holdfast.cli.output.printing import Verbatim, attributes, shown_time
from holdfast.cli.output.results import Note, Result

if TYPE_CHECKING:
    from holdfast import Change
    from holdfast.operations.repair_advice import Repair

_EMPTY = "; a cluster without security keeps 90 days of changes"


@command()
def changes(
    session: Session,
    name: Annotated[
        str | None,
        typer.Argument(
            metavar="[NAME]",
            help="A topic, group, route or schedule, such as billing or group:billing. Default: all.",
        ),
    ] = None,
    limit: Annotated[
        int, typer.Option("--limit", "-n", min=1, max=1_000_000, metavar="N", help="The number of changes.")
    ] = 50,
) -> Result:
    """List who changed what, newest first, with the commands that undo it.

    To undo several changes of one object, begin with the newest.
    """
    found = session.call(lambda bus: bus.changes(name, limit=limit + 1, timeout=session.timeout))
    from holdfast.operations.repair_advice import repairs_of

    shown = found[:limit]
    repairs = session.call(lambda bus: repairs_of(bus, shown))
    return Result(
        {"changes": list(map(_as_dict, shown, repairs, strict=False))},
        map(_lines, shown, repairs, strict=False)
        if shown
        else Note(f"no changes{f' of {name}' if name else ''}{_EMPTY}"),
        notes=["there are older changes; a higher --limit shows them"] if found[limit:] else [],
    )


def _lines(change: Change, repair: Repair) -> Iterator[str]:
    # An action such as "allow" or "erase" does not say what kind of object it names.
    kind = change.kind if change.name and change.kind not in change.action.split() else ""
    what = " ".join(filter(None, (change.action, kind and f"({kind})", change.name)))
    yield f"{shown_time(change.time)}  {what}  by {change.who or 'unknown'}"
    yield from (Verbatim(f"  {line}") for line in change.in_words())
    yield from (f"  undo: {each}" for each in change.undo)
    if change.note:
        yield f"  {change.note}"
    if repair.command:
        yield f"  repair: {repair.command}"
    if repair.warning:
        yield f"  {repair.warning}"


def _as_dict(change: Change, repair: Repair) -> dict[str, Any]:
    positions = attributes(change, "former_position position")
    facts = attributes(change, "time who address action kind name before after details undo note offset")
    facts |= {"repair": repair.command or None, "repair_warning": repair.warning or None}
    return facts | {name: at and str(at) for name, at in positions.items()}

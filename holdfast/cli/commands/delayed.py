"""Defines ``holdfast delayed``, which lists and cancels the records that wait for their due time."""

from __future__ import annotations

from typing import Annotated

import typer

from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import Topic, Yes
from holdfast.cli.output.printing import note, shown_time
from holdfast.cli.output.results import Result, Table
from holdfast.text.plain_text import readable

app = typer.Typer(no_args_is_help=True, help="List and cancel records that were published with a delay.")

#: The table shows at most this many characters of a value.
_SHOWN = 60


@command(app, "list")
def list_delayed(
    session: Session,
    topic: Topic,
    limit: Annotated[
        int,
        typer.Option(
            "--limit", "-n", min=0, metavar="N", help="Show the next N records, or all records if N is 0."
        ),
    ] = 1000,
    name: Annotated[
        str | None, typer.Option("--name", metavar="NAME", help="Show only the record with this name.")
    ] = None,
    key: Annotated[
        str | None, typer.Option("--key", "-k", metavar="KEY", help="Show only the records with this key.")
    ] = None,
    after: Annotated[
        str, typer.Option("--after", metavar="CURSOR", help="Continue where an earlier list ended.")
    ] = "",
) -> None:
    """List a topic's delayed records in the order of delivery."""
    from holdfast.cli.actions.delaying import delayed_json

    found = session.call(
        lambda bus: bus.delayed(
            topic, limit + 1 if limit else None, name=name, key=key, after=after, timeout=session.timeout
        ),
    )
    shown = found[: limit or None]
    rows = [
        [
            shown_time(each.due_at),
            each.name,
            readable(each.key or b"-"),
            _beginning(each.value),
        ]
        for each in shown
    ]
    empty = f"no delayed records wait for {topic}{' that match' if name or key else ''}"
    facts = {"delayed": [delayed_json(each) for each in shown], "more": len(found) > len(shown)}
    Result(facts, Table(["DUE", "NAME", "KEY", "VALUE"], rows, empty)).print()
    if len(found) > len(shown):
        following = f", and --after {shown[-1].cursor} the next ones" if shown[-1].cursor else ""
        note(f"more records wait; --limit 0 lists all{following}")


def _beginning(value: bytes) -> str:
    """Return the beginning of a value, or of the name and the arguments of the task that it holds."""
    from holdfast.text.task_calls import task_in

    if task := task_in(value):
        value = task.in_words().encode()
    return readable(value[:_SHOWN]) + "…" * (len(value) > _SHOWN)


@command(app, "cancel")
def cancel(
    session: Session,
    topic: Topic,
    name: Annotated[str, typer.Argument(metavar="NAME", help="The name of the delayed record.")],
    yes: Yes = False,
) -> Result:
    """Cancel a delayed record.

    The exit code is 1 if no delayed record has this name.
    """
    confirm(yes, "this discards the record", f"Cancel {name} of {topic}?", "nothing was cancelled")
    cancelled = session.call(lambda bus: bus.cancel_delayed(topic, name, audit=True, timeout=session.timeout))
    facts = {"topic": topic, "name": name, "cancelled": cancelled}
    if cancelled:
        return Result(facts, f"cancelled {name} of {topic}")
    missing = f"holdfast: no record named {name} waits for {topic}; it may have been delivered already"
    return Result(facts, notes=[missing], exit_code=1)

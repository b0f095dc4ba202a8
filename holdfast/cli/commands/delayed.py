"""``holdfast delayed``: lists and cancels the records that wait for their due time."""

from __future__ import annotations

from typing import Annotated

import typer

from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.output.printing import (
    note,
    print_json,
    print_table,
    say,
    shown_time,
)
from holdfast.text.plain_text import readable

app = typer.Typer(no_args_is_help=True, help="List and cancel records that were published with a delay.")

Topic = Annotated[str, typer.Argument(metavar="TOPIC", help="The name of the topic.")]
_TIMEOUT = 10.0
#: Characters of a value that a table shows.
_SHOWN = 60


@app.command("list")
def list_delayed(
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
        str,
        typer.Option(
            "--after", metavar="CURSOR", help="Continue where an earlier list ended.", show_default=False
        ),
    ] = "",
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """List a topic's delayed records in the order of delivery."""
    from holdfast.cli.actions.delaying import delayed_json
    from holdfast.cli.framework.session import with_client

    found = with_client(
        endpoints,
        lambda bus: bus.delayed(
            topic, limit + 1 if limit else None, name=name, key=key, after=after, timeout=timeout
        ),
    )
    shown = found[: limit or None]
    if as_json:
        print_json({"delayed": [delayed_json(each) for each in shown], "more": len(found) > len(shown)})
    elif shown:
        print_table(
            ["DUE", "NAME", "KEY", "VALUE"],
            [
                [
                    shown_time(each.due_at),
                    each.name,
                    readable(each.key or b"-"),
                    readable(each.value[:_SHOWN]) + "…" * (len(each.value) > _SHOWN),
                ]
                for each in shown
            ],
        )
    else:
        note(f"no delayed records wait for {topic}{' that match' if name or key else ''}")
    if len(found) > len(shown):
        following = f", and --after {shown[-1].cursor} the next ones" if shown[-1].cursor else ""
        note(f"more records wait; --limit 0 lists all{following}")


@app.command("cancel")
def cancel(
    topic: Topic,
    name: Annotated[str, typer.Argument(metavar="NAME", help="The name of the delayed record.")],
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Cancel a delayed record.

    The exit code is 1 if no delayed record has this name.
    """
    from holdfast.cli.framework.session import with_client

    confirm(yes, "this discards the record", f"Cancel {name} of {topic}?", "nothing was cancelled")
    cancelled = with_client(
        endpoints, lambda bus: bus.cancel_delayed(topic, name, audit=True, timeout=timeout)
    )
    if as_json:
        print_json({"topic": topic, "name": name, "cancelled": cancelled})
    elif cancelled:
        say(f"cancelled {name} of {topic}")
    if not cancelled:
        note(f"holdfast: no record named {name} waits for {topic}; it may have been delivered already")
        raise typer.Exit(1)

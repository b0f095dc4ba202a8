"""Implements ``holdfast group replay``: a running group gets records that it has handled once more."""

from __future__ import annotations

import math
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.framework.confirming import check_given, confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.framework.times import parse_position
from holdfast.cli.output.printing import print_json, say

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    import holdfast

app = typer.Typer(no_args_is_help=True, help="Deliver old records to a running group again.")


class TimeBasis(StrEnum):
    """Names what a time is compared with."""

    RECORD = "record"
    APPEND = "append"


Name = Annotated[str, typer.Argument(metavar="REPLAY", help="The name of the replay.")]
Rate = Annotated[
    str | None,
    typer.Option(
        "--rate",
        metavar="N",
        help="The maximum number of records per second for all workers together, or 'none'.",
    ),
]
Follow = Annotated[bool, typer.Option("--follow", "-f", help="Show the progress until the replay is done.")]
_TIMEOUT = 10.0


@app.command("start")
def start(
    name: Name,
    group: Annotated[
        str,
        typer.Option("--group", "-g", metavar="GROUP", help="The group whose handlers receive the records."),
    ],
    begin: Annotated[
        str,
        typer.Option(
            "--from", metavar="POSITION", help="Where the replay starts: earliest, a cut or a time."
        ),
    ],
    end: Annotated[
        str | None,
        typer.Option(
            "--to",
            metavar="POSITION",
            help="Stop before this position. Default: after the records that the group has handled.",
        ),
    ] = None,
    topics: Annotated[
        list[str] | None,
        typer.Option(
            "--topic",
            "-t",
            metavar="TOPIC",
            help="Use only this topic. May be repeated. Default: all topics of the group.",
        ),
    ] = None,
    where: Annotated[
        str | None,
        typer.Option(
            "--where",
            metavar="EXPR",
            help="Replay only the records that match this condition, such as 'json.cents >= 100'.",
        ),
    ] = None,
    rate: Rate = None,
    time_basis: Annotated[
        TimeBasis,
        typer.Option(
            "--time-basis",
            case_sensitive=False,
            help="Whether --from and --to refer to event times (record) or append times (append).",
        ),
    ] = TimeBasis.RECORD,
    follow: Follow = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Start a named replay.

    Only handlers with on_replay= receive its records. Live records have priority.
    """
    from holdfast.cli.actions.reading import to_place

    for topic in topics or ():
        check_given(topic, "--topic", "all topics of the group")
    check_given(where, "--where", "all records")
    first = to_place(parse_position(begin, "--from"))
    last = None if end is None else to_place(parse_position(end, "--to"))
    limit = _parse_rate(rate)

    def work(bus: holdfast.Client) -> Awaitable[holdfast.ReplayInfo]:
        return bus.start_replay(
            name,
            group,
            start=first,
            end=last,
            topics=topics or None,
            where=where,
            rate=limit,
            time_basis="append" if time_basis is TimeBasis.APPEND else "record",
            timeout=timeout,
        )

    _show(work, endpoints, timeout, follow=follow, as_json=as_json)


@app.command("describe")
def describe(
    name: Name,
    follow: Follow = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Show a replay's progress, its expected end, and why it waits."""
    _show(
        lambda bus: bus.replay_info(name, timeout=timeout), endpoints, timeout, follow=follow, as_json=as_json
    )


@app.command("list")
def list_replays(
    group: Annotated[
        str | None,
        typer.Option("--group", "-g", metavar="GROUP", help="Show only the replays of this group."),
    ] = None,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """List the replays, including finished ones."""
    from holdfast.cli.actions.unknown_group import note_unknown_group
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.replays import print_replays

    async def read(bus: holdfast.Client) -> list[holdfast.ReplayInfo]:
        await note_unknown_group(bus, group)
        return await bus.replays(group, timeout=timeout)

    print_replays(with_client(endpoints, read), as_json)


@app.command("pause")
def pause(
    name: Name, endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = _TIMEOUT, as_json: Json = False
) -> None:
    """Pause a replay. Handler calls that are in progress finish."""
    _show(
        lambda bus: bus.pause_replay(name, timeout=timeout), endpoints, timeout, follow=False, as_json=as_json
    )


@app.command("resume")
def resume(
    name: Name,
    rate: Rate = None,
    follow: Follow = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Resume a paused replay, or change the rate of a running one."""
    limit = _parse_rate(rate)

    def work(bus: holdfast.Client) -> Awaitable[holdfast.ReplayInfo]:
        return bus.resume_replay(name, rate=limit, timeout=timeout)

    _show(work, endpoints, timeout, follow=follow, as_json=as_json)


@app.command("cancel")
def cancel(
    name: Name,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Stop a replay and delete it with its progress.

    This command also deletes a finished replay.
    """
    confirm(yes, f"this ends replay {name} permanently", f"Cancel replay {name}?", "nothing was cancelled")
    from holdfast.cli.framework.session import with_client

    with_client(endpoints, lambda bus: bus.cancel_replay(name, timeout=timeout))
    if as_json:
        print_json({"cancelled": name})
    else:
        say(f"cancelled replay {name}")


def _show(
    call: Callable[[holdfast.Client], Awaitable[holdfast.ReplayInfo]],
    endpoints: str,
    timeout: float,
    *,
    follow: bool,
    as_json: bool,
) -> None:
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.replays import follow_replay, print_replay

    async def work(bus: holdfast.Client) -> holdfast.ReplayInfo:
        replay = await call(bus)
        return await follow_replay(bus, replay, timeout) if follow else replay

    print_replay(with_client(endpoints, work), as_json)


def _parse_rate(text: str | None) -> float | None:
    if text is None:
        return None
    try:
        rate = math.inf if text.strip().lower() == "none" else float(text.strip().lower().removesuffix("/s"))
    except ValueError:
        rate = 0.0
    if not rate > 0:
        raise typer.BadParameter(f"{text!r} is not a positive number or 'none'.", param_hint="--rate")
    return rate

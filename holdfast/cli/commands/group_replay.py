"""Defines ``holdfast group replay``, which delivers old records to a running group again."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Literal

import typer

from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.confirming import check_given, confirm, counting
from holdfast.cli.framework.options import GroupTopics, Yes
from holdfast.cli.framework.times import parse_group_position, parsing
from holdfast.cli.output.printing import note
from holdfast.cli.output.results import Result
from holdfast.text.rates import parse_rate_limit

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    import holdfast

app = typer.Typer(no_args_is_help=True, help="Deliver old records to a running group again.")


Name = Annotated[str, typer.Argument(metavar="REPLAY", help="The name of the replay.")]
Rate = Annotated[
    str | None,
    typer.Option(
        "--rate",
        metavar="RATE",
        help="The maximum rate of records for all workers together, such as 10/s or 600/m, or 'none'.",
    ),
]
Follow = Annotated[bool, typer.Option("--follow", "-f", help="Show the progress until the replay is done.")]


@command(app, "start")
def start(
    session: Session,
    name: Name,
    group: Annotated[
        str,
        typer.Option("--group", "-g", metavar="GROUP", help="The group whose handlers receive the records."),
    ],
    begin: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="POSITION",
            help="Where the replay starts: earliest, a group's position, a cut or a time.",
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
    topics: GroupTopics = None,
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
        Literal["record", "append"],
        typer.Option(
            "--time-basis",
            case_sensitive=False,
            help="Whether --from and --to refer to event times (record) or append times (append).",
        ),
    ] = "record",
    follow: Follow = False,
) -> Result:
    """Start a named replay.

    Only handlers that set on_replay, and calls of Receive that set takes_replays, get the replayed records.
    Live records have priority.
    """
    for topic in topics or ():
        check_given(topic, "--topic", "all topics of the group")
    check_given(where, "--where", "all records")
    first = parse_group_position(begin, "--from")
    last = None if end is None else parse_group_position(end, "--to")
    limit = _parse_rate(rate)
    from holdfast.operations.counts import of_replay

    if numbers := counting(
        session, lambda bus: of_replay(bus, group, topics or (), first, last, time_basis)
    )():
        note(f"this {numbers}")

    def work(bus: holdfast.Client) -> Awaitable[holdfast.ReplayInfo]:
        return bus.start_replay(
            name,
            group,
            start=first,
            end=last,
            topics=topics or None,
            where=where,
            rate=limit,
            time_basis=time_basis,
            timeout=session.timeout,
        )

    return _run(session, work, follow=follow)


@command(app, "describe")
def describe(session: Session, name: Name, follow: Follow = False) -> Result:
    """Show a replay's progress, its expected end, and why it waits."""
    return _run(session, lambda bus: bus.replay_info(name, timeout=session.timeout), follow=follow)


@command(app, "list")
def list_replays(
    session: Session,
    group: Annotated[
        str | None,
        typer.Option("--group", "-g", metavar="GROUP", help="Show only the replays of this group."),
    ] = None,
) -> Result:
    """List the replays, including finished ones."""
    from holdfast.cli.actions.unknown_group import note_unknown_group
    from holdfast.cli.output.replays import replays_result

    async def read(bus: holdfast.Client) -> list[holdfast.ReplayInfo]:
        await note_unknown_group(bus, group)
        return await bus.replays(group, timeout=session.timeout)

    return replays_result(session.call(read))


@command(app, "pause")
def pause(session: Session, name: Name) -> Result:
    """Pause a replay. Handler calls that are in progress finish."""
    return _run(session, lambda bus: bus.pause_replay(name, timeout=session.timeout), follow=False)


@command(app, "resume")
def resume(session: Session, name: Name, rate: Rate = None, follow: Follow = False) -> Result:
    """Resume a paused replay, or change the rate of a running one."""
    limit = _parse_rate(rate)
    return _run(
        session, lambda bus: bus.resume_replay(name, rate=limit, timeout=session.timeout), follow=follow
    )


@command(app, "cancel")
def cancel(session: Session, name: Name, yes: Yes = False) -> Result:
    """Stop a replay and delete it with its progress.

    This command also deletes a finished replay.
    """
    from holdfast.operations.counts import of_replay_cancellation

    what, count = f"replay {name}", counting(session, lambda bus: of_replay_cancellation(bus, name))
    confirm(yes, f"this ends {what} permanently", f"Cancel {what}?", "nothing was cancelled", count=count)
    session.call(lambda bus: bus.cancel_replay(name, timeout=session.timeout))
    return Result({"cancelled": name}, f"cancelled replay {name}")


def _run(
    session: Session, call: Callable[[holdfast.Client], Awaitable[holdfast.ReplayInfo]], *, follow: bool
) -> Result:
    """Make a call that returns a replay. With ``follow``, wait until the replay is done."""
    from holdfast.cli.output.replays import follow_replay, replay_result

    async def work(bus: holdfast.Client) -> holdfast.ReplayInfo:
        replay = await call(bus)
        return await follow_replay(bus, replay, session.timeout) if follow else replay

    return replay_result(session.call(work))


def _parse_rate(text: str | None) -> float | None:
    with parsing("--rate"):
        return None if text is None else parse_rate_limit(text)
